// Ringkeep for C++17: locks, claimed jobs, watches, subscriptions and mirrors. Each works in the background until the end
// of its scope. Included by ringkeep.hpp.
#ifndef RINGKEEP_HANDLES_HPP
#define RINGKEEP_HANDLES_HPP

#include <ringkeep.h>
#include <ringkeep_errors.hpp>

#include <chrono>
#include <cstdint>
#include <iterator>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

namespace ringkeep {

// A length of time that has a default.
using Time = std::optional<std::chrono::milliseconds>;

namespace detail {

// -1 means not given in C. So a negative time becomes another number, which C refuses.
inline std::int64_t ms(Time time) noexcept { return !time ? -1 : time->count() == -1 ? -2 : time->count(); }

// Calls a function of ringkeep.h, and throws its error.
template <typename Function, typename... Arguments>
rk_status call(Function function, Arguments... arguments) {
  return check([&](rk_error *error) { return function(arguments..., error); });
}

// Walks through a source whose next() returns an optional item.
template <typename Source, typename Item>
class Iterator {
 public:
  using iterator_category = std::input_iterator_tag;
  using value_type = Item;
  using difference_type = std::ptrdiff_t;
  using pointer = const Item *;
  using reference = const Item &;
  Iterator() = default;
  explicit Iterator(Source *source) : source_(source) { ++*this; }
  reference operator*() const noexcept { return *item_; }
  pointer operator->() const noexcept { return &*item_; }
  Iterator &operator++() {
    item_ = source_->next();
    if (!item_) source_ = nullptr;
    return *this;
  }
  bool operator==(const Iterator &other) const noexcept { return source_ == other.source_; }
  bool operator!=(const Iterator &other) const noexcept { return source_ != other.source_; }

 private:
  Source *source_ = nullptr;
  std::optional<Item> item_;
};

}  // namespace detail

// A lock in a strong bucket, which one holder has at a time. It is released at the end of its scope.
// A process that is paused for longer than the ttl loses its lock without noticing. So a lock alone cannot protect
// other systems. Pass them its fence, and let them refuse smaller fences than they have seen.
class Lock {
 public:
  // Greater for every later holder.
  std::uint64_t fence() const noexcept { return rk_lock_fence(lock_.get()); }
  // Throws ConditionFailed once the lock is lost: stop the work that it protects.
  void check() const { detail::call(rk_lock_check, lock_.get()); }
  // Throws ConditionFailed if the lock was lost before.
  void release() { detail::call(rk_lock_release, lock_.get()); }

 private:
  friend class StrongBucket;
  explicit Lock(rk_lock_handle *lock) noexcept : lock_(lock) {}
  struct Release {
    // The lock becomes free after its ttl if this fails.
    void operator()(rk_lock_handle *lock) const noexcept {
      rk_lock_release(lock, nullptr);
      rk_lock_free(lock);
    }
  };
  std::unique_ptr<rk_lock_handle, Release> lock_;
};

// A job that this process works on. Call done when the work has succeeded. Otherwise the job fails at the end of its
// scope. Ending it twice throws InvalidArgument.
class Claim {
 public:
  // Both are valid as long as the claim exists.
  std::string_view id() const noexcept { return detail::view(rk_claim_id(claim_.get())); }
  std::string_view value() const noexcept { return detail::view(rk_claim_value(claim_.get())); }
  // How often the job was claimed, including this time.
  std::uint64_t attempts() const noexcept { return rk_claim_attempts(claim_.get()); }
  // The error with which the job has last failed, or nothing.
  std::string_view error() const noexcept { return detail::view(rk_claim_error(claim_.get())); }
  // Throws ConditionFailed once the claim is lost or has ended.
  void check() const { detail::call(rk_claim_check, claim_.get()); }
  // Removes the job from its queue. Throws ConditionFailed if the claim was lost.
  void done() { detail::call(rk_claim_done, claim_.get()); }
  // Gives the job back with this error, to be claimed again after its backoff. After its last attempt, it is dead.
  void fail(std::string_view error) { detail::call(rk_claim_fail, claim_.get(), detail::bytes(error)); }
  // Gives the job back, to be claimed again after the delay. After its last attempt, it is dead.
  void release(std::chrono::milliseconds delay = {}) { detail::call(rk_claim_release, claim_.get(), delay.count()); }

 private:
  friend class Queue;
  explicit Claim(rk_claim_handle *claim) noexcept : claim_(claim) {}
  struct Release {
    // The job returns after its ttl if this fails.
    void operator()(rk_claim_handle *claim) const noexcept {
      rk_claim_fail(claim, detail::bytes("its worker has left the scope of the job without done"), nullptr);
      rk_claim_free(claim);
    }
  };
  std::unique_ptr<rk_claim_handle, Release> claim_;
};

// The latest state of a key.
struct Change {
  explicit Change(const Entry &entry)
      : key(detail::view(rk_entry_key(entry.get()))), value(detail::value(entry)), version(entry.version()) {}
  std::string key;
  std::optional<std::string> value;  // None after a delete or an expiry.
  std::uint64_t version;             // 0 if there is no value, and in eventual buckets.
};

struct Message {
  explicit Message(const Entry &entry)
      : channel(detail::view(rk_entry_key(entry.get()))), value(entry[0]), missed(rk_entry_missed(entry.get()) != 0) {}
  std::string channel, value;
  bool missed;  // Whether messages before this one may be lost.
};

// A watch or a subscription. A range-based for loop waits for its items until close is called.
template <typename Item>
class Feed {
 public:
  using Iterator = detail::Iterator<Feed, Item>;
  // Waits for the next item, without a limit unless one is given. None after that, and if the feed is closed.
  std::optional<Item> next(Time wait = std::nullopt) {
    rk_entry *raw = nullptr;
    if (detail::call(rk_feed_next, feed_.get(), detail::ms(wait), &raw) != RK_OK) return std::nullopt;
    return Item(Entry(raw));
  }
  // Ends the feed, and the calls that wait for it in other threads.
  void close() noexcept { rk_feed_close(feed_.get()); }
  Iterator begin() { return Iterator(this); }
  Iterator end() { return Iterator(); }
  rk_feed *get() const noexcept { return feed_.get(); }

 private:
  friend class CommonBucket;
  explicit Feed(rk_feed *feed) noexcept : feed_(feed) {}
  detail::Owned<rk_feed, rk_feed_free> feed_;
};

// A copy of some keys in memory, which stays current. Its reads never wait.
class Mirror {
 public:
  std::optional<std::string> get(std::string_view key) const {
    rk_entry *raw = nullptr;
    detail::call(rk_mirror_get, mirror_.get(), detail::bytes(key), &raw);
    return detail::value(Entry(raw));
  }
  // In byte order.
  std::vector<std::string> keys() const {
    rk_entry *raw = nullptr;
    detail::call(rk_mirror_keys, mirror_.get(), &raw);
    return Entry(raw).siblings();
  }
  // The time since the mirror was last known to be complete.
  std::chrono::milliseconds age() const {
    std::int64_t ms = 0;
    detail::call(rk_mirror_age, mirror_.get(), &ms);
    return std::chrono::milliseconds(ms);
  }
  // Waits until the mirror has every write that was confirmed before this call.
  void sync(Time timeout = std::nullopt) const { detail::call(rk_mirror_sync, mirror_.get(), detail::ms(timeout)); }
  // Ends the mirror. Its other methods then throw Closed.
  void close() noexcept { rk_mirror_close(mirror_.get()); }

 private:
  friend class CommonBucket;
  explicit Mirror(rk_mirror_handle *mirror) noexcept : mirror_(mirror) {}
  detail::Owned<rk_mirror_handle, rk_mirror_free> mirror_;
};

}  // namespace ringkeep

#endif
