// Ringkeep for C++17: entries, and one exception class for each error of the C API. Some exceptions contain the key's
// present values. Included by ringkeep.hpp.
#ifndef RINGKEEP_ERRORS_HPP
#define RINGKEEP_ERRORS_HPP

#include <ringkeep.h>

#include <chrono>
#include <cstdint>
#include <cstring>
#include <memory>
#include <new>
#include <optional>
#include <stdexcept>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

namespace ringkeep {

namespace detail {

inline std::string_view view(rk_bytes bytes) noexcept {
  return bytes.len == 0 ? std::string_view() : std::string_view(static_cast<const char *>(bytes.data), bytes.len);
}

inline rk_bytes bytes(std::string_view text) noexcept { return rk_buf(text.data(), text.size()); }

template <typename T, void (*Free)(T *)>
struct Freeing {
  void operator()(T *object) const noexcept { Free(object); }
};
template <typename T, void (*Free)(T *)>
using Owned = std::unique_ptr<T, Freeing<T, Free>>;

}  // namespace detail

// The siblings of a key that a caller has read or written, as opaque bytes. Pass it to put to replace them.
class Context {
 public:
  Context() = default;
  explicit Context(std::string bytes) : bytes_(std::move(bytes)) {}
  const std::string &bytes() const noexcept { return bytes_; }

 private:
  std::string bytes_;
};

// The live siblings of a key and their context.
class Entry {
 public:
  explicit Entry(rk_entry *entry = nullptr) noexcept : entry_(entry) {}
  // 0: the key is absent; 1: it has a value; more: a conflict.
  std::size_t size() const noexcept { return rk_entry_count(entry_.get()); }
  bool empty() const noexcept { return size() == 0; }
  bool conflicted() const noexcept { return size() > 1; }
  // Valid as long as the entry exists.
  std::string_view operator[](std::size_t i) const noexcept { return detail::view(rk_entry_value(entry_.get(), i)); }
  std::optional<std::chrono::system_clock::time_point> expires(std::size_t i) const {
    std::int64_t at = rk_entry_expires_ms(entry_.get(), i);
    if (at < 0) return std::nullopt;
    return std::chrono::system_clock::time_point(std::chrono::milliseconds(at));
  }
  std::vector<std::string> siblings() const {
    std::vector<std::string> all;
    for (std::size_t i = 0; i < size(); ++i) all.emplace_back((*this)[i]);
    return all;
  }
  Context context() const { return Context(std::string(detail::view(rk_entry_context(entry_.get())))); }
  // The version of the value in a strong bucket, for Options::if_match. 0 if the key is absent, and in eventual buckets.
  std::uint64_t version() const noexcept { return rk_entry_version(entry_.get()); }
  rk_entry *get() const noexcept { return entry_.get(); }

 private:
  detail::Owned<rk_entry, rk_entry_free> entry_;
};

// An error. code() is its number in ringkeep.h, kind() its name, such as "TIMEOUT", and what() its message.
class Error : public std::runtime_error {
 public:
  explicit Error(const rk_error &error) : std::runtime_error(error.message), error_(error) { error_.found = nullptr; }
  rk_status code() const noexcept { return error_.code; }
  const char *kind() const noexcept { return rk_status_name(error_.code); }
  // False only if the write has certainly not been stored.
  bool maybe_applied() const noexcept { return error_.maybe_applied != 0; }
  // Names the request if a write to a strong bucket may have been applied. To repeat the call without applying it twice,
  // pass this to Options::retry. Otherwise empty.
  std::string request() const { return error_.request; }
  // Whether the same request may succeed later.
  bool retryable() const noexcept { return error_.retryable != 0; }
  // Timeout and QuorumUnavailable: the number of replicas that had to answer, and of those that did.
  int needed() const noexcept { return error_.needed; }
  int received() const noexcept { return error_.received; }

 private:
  rk_error error_;
};

// One class for each kind of error.
template <rk_status Code>
class ErrorOf : public Error {
 public:
  using Error::Error;
};
// Start of the errors that scripts/generate writes. Do not edit.
// The call timed out. A write may have been stored: see maybe_applied.
using Timeout = ErrorOf<RK_TIMEOUT>;
// Too few replicas answered. Retry later, or use a lower consistency level.
using QuorumUnavailable = ErrorOf<RK_QUORUM_UNAVAILABLE>;
// The key has reached its limit of live siblings. Read, merge and put with the context.
using TooManySiblings = ErrorOf<RK_TOO_MANY_SIBLINGS>;
// An argument is invalid.
using InvalidArgument = ErrorOf<RK_INVALID_ARGUMENT>;
// The bucket does not exist. Create it, or check its name.
class NoSuchBucket : public InvalidArgument {
 public:
  using InvalidArgument::InvalidArgument;
};
// The store is closed.
using Closed = ErrorOf<RK_CLOSED>;
// Another process or store uses the data directory.
using Locked = ErrorOf<RK_LOCKED>;
// The store was inherited through a fork. Open a new one in this process.
using Forked = ErrorOf<RK_FORKED>;
// The store is overloaded and refused the request. Retry after a pause.
using Overloaded = ErrorOf<RK_OVERLOADED>;
// A clock is too far ahead. Check the time synchronisation of all machines.
using ClockSkew = ErrorOf<RK_CLOCK_SKEW>;
// The disk is full. Reads still work; writes are refused until there is space.
using StorageFull = ErrorOf<RK_STORAGE_FULL>;
// Stored data is damaged. Contact the operator.
using Corruption = ErrorOf<RK_CORRUPTION>;
// The credentials do not permit this operation.
using Unauthorized = ErrorOf<RK_UNAUTHORIZED>;
// The operation was canceled.
using Canceled = ErrorOf<RK_CANCELED>;
// The operating system reported an error. Contact the operator.
using IoError = ErrorOf<RK_IO>;
// The two sides have no common protocol version. Upgrade the older one.
using VersionMismatch = ErrorOf<RK_VERSION_MISMATCH>;
// A bug in Ringkeep.
using Internal = ErrorOf<RK_INTERNAL>;
// Some items of get_many or put_many failed. The others succeeded.
using PartialFailure = ErrorOf<RK_PARTIAL>;
// End of the generated errors.

// The key has several siblings, and the bucket's resolver is `siblings`. Merge them, and put the result with the context.
class Conflict : public Error {
 public:
  Conflict(const rk_error &error, std::vector<std::string> siblings, Context context)
      : Error(error), siblings_(std::move(siblings)), context_(std::move(context)) {}
  const std::vector<std::string> &siblings() const noexcept { return siblings_; }
  const Context &context() const noexcept { return context_; }

 private:
  std::vector<std::string> siblings_;
  Context context_;
};

// The condition of a write does not hold, so nothing was written. Or a lock was lost, or another process holds it.
class ConditionFailed : public Error {
 public:
  explicit ConditionFailed(const rk_error &error, const Entry &found = Entry())
      : Error(error), value_(found.empty() ? std::nullopt : std::optional<std::string>(found[0])), version_(found.version()) {}
  // The key's present value and version; none and 0 if it has no value.
  const std::optional<std::string> &value() const noexcept { return value_; }
  std::uint64_t version() const noexcept { return version_; }

 private:
  std::optional<std::string> value_;
  std::uint64_t version_;
};

namespace detail {

// The only value of an entry, or none.
inline std::optional<std::string> value(const Entry &entry) {
  return entry.empty() ? std::nullopt : std::optional<std::string>(entry[0]);
}

[[noreturn]] inline void conflict(const Entry &entry) {
  rk_error error = RK_ERROR_INIT;
  error.code = RK_CONFLICT;
  std::strcpy(error.message, "the key has several live siblings: read, merge and put with the context");
  throw Conflict(error, entry.siblings(), entry.context());
}

[[noreturn]] inline void raise(const rk_error &error) {
  switch (error.code) {
    // Start of the cases that scripts/generate writes. Do not edit.
    case RK_TIMEOUT: throw Timeout(error);
    case RK_QUORUM_UNAVAILABLE: throw QuorumUnavailable(error);
    case RK_CONDITION_FAILED: throw ConditionFailed(error);
    case RK_TOO_MANY_SIBLINGS: throw TooManySiblings(error);
    case RK_INVALID_ARGUMENT: throw InvalidArgument(error);
    case RK_NO_SUCH_BUCKET: throw NoSuchBucket(error);
    case RK_CLOSED: throw Closed(error);
    case RK_LOCKED: throw Locked(error);
    case RK_FORKED: throw Forked(error);
    case RK_OVERLOADED: throw Overloaded(error);
    case RK_CLOCK_SKEW: throw ClockSkew(error);
    case RK_STORAGE_FULL: throw StorageFull(error);
    case RK_CORRUPTION: throw Corruption(error);
    case RK_UNAUTHORIZED: throw Unauthorized(error);
    case RK_CANCELED: throw Canceled(error);
    case RK_IO: throw IoError(error);
    case RK_VERSION_MISMATCH: throw VersionMismatch(error);
    case RK_INTERNAL: throw Internal(error);
    case RK_PARTIAL: throw PartialFailure(error);
    // End of the generated cases.
    case RK_NOMEM: throw std::bad_alloc();
    default: throw Error(error);
  }
}

// Calls a function of the C API. Throws its failures as exceptions, and returns other statuses.
template <typename Call>
rk_status check(Call &&call) {
  rk_error error = RK_ERROR_INIT;
  rk_entry *raw = nullptr;
  error.found = &raw;
  rk_status status = std::forward<Call>(call)(&error);
  Entry found(raw);
  if (status == RK_CONDITION_FAILED) throw ConditionFailed(error, found);
  if (status < 0) raise(error);
  return status;
}

}  // namespace detail

}  // namespace ringkeep

#endif
