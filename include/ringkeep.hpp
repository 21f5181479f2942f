// Ringkeep for C++17: wraps the C API in classes with exceptions and iterators. Header only; link with libringkeep.
// Objects are movable and free what they own. Use a Store from any thread, and an Entry, Receipt or Scan from one at
// a time. For asynchronous operations, use ringkeep.h with the handles that get() returns.
#ifndef RINGKEEP_HPP
#define RINGKEEP_HPP

#include <ringkeep.h>
#include <ringkeep_errors.hpp>
#include <ringkeep_handles.hpp>

#include <chrono>
#include <cstring>
#include <exception>
#include <functional>
#include <memory>
#include <new>
#include <optional>
#include <string>
#include <string_view>
#include <type_traits>
#include <utility>
#include <vector>

namespace ringkeep {

// Result of a write.
class Receipt {
 public:
  explicit Receipt(rk_receipt *receipt = nullptr) noexcept : receipt_(receipt) {}
  Context context() const { return Context(std::string(detail::view(rk_receipt_context(receipt_.get())))); }
  int owners() const noexcept { return rk_receipt_owners(receipt_.get()); }
  int fallbacks() const noexcept { return rk_receipt_fallbacks(receipt_.get()); }
  // The version that the write gave to the key in a strong bucket; 0 in eventual buckets.
  std::uint64_t version() const noexcept { return rk_receipt_version(receipt_.get()); }

 private:
  detail::Owned<rk_receipt, rk_receipt_free> receipt_;
};

enum class Consistency { one = RK_ONE, quorum, all, local_one, local_quorum, each_quorum };

// Options of a call, which can be chained: Options().w(2).timeout(500ms).
class Options {
 public:
  Options &consistency(Consistency level) { return set(raw_.consistency, static_cast<std::int32_t>(level)); }
  Options &r(std::int32_t owners) { return set(raw_.r, owners); }
  Options &w(std::int32_t owners) { return set(raw_.w, owners); }
  Options &sloppy(bool sloppy) { return set(raw_.sloppy, sloppy ? 1 : 0); }
  Options &timeout(std::chrono::milliseconds timeout) { return set(raw_.timeout_ms, std::int64_t{timeout.count()}); }
  // Zero: the value never expires.
  Options &ttl(std::chrono::milliseconds ttl) { return set(raw_.ttl_ms, std::int64_t{ttl.count()}); }
  Options &context(Context context) { return set(context_, std::move(context)); }
  // Conditions of a put or erase in a strong bucket. If one does not hold, the call throws ConditionFailed.
  Options &if_absent() { return set(raw_.if_absent, std::int32_t{1}); }
  Options &if_present() { return set(raw_.if_present, std::int32_t{1}); }
  // The key still has this version, from an earlier read or write; 0: the key has no value.
  Options &if_match(std::uint64_t version) { return set(raw_.if_match, version); }
  // Repeats the call that failed with this Error::request(), with the same arguments, without applying it twice.
  Options &retry(std::string request) { return set(retry_, std::move(request)); }
  // For a call of the C API. Valid as long as these options exist.
  rk_opts raw() const noexcept {
    rk_opts raw = raw_;
    raw.context = detail::bytes(context_.bytes());
    raw.retry = retry_.c_str();
    return raw;
  }

 private:
  template <typename T>
  Options &set(T &field, T value) {
    field = std::move(value);
    return *this;
  }
  rk_opts raw_ = RK_OPTS_INIT;
  Context context_;
  std::string retry_;
};

// The keys that a scan or count visits, in byte order. Empty strings set no bound.
struct Range {
  std::string prefix, start, end;
  std::int64_t limit = -1;
  rk_range raw() const noexcept {
    rk_range raw = RK_RANGE_ALL;
    raw.prefix = detail::bytes(prefix);
    raw.start = detail::bytes(start);
    raw.end = detail::bytes(end);
    raw.limit = limit;
    return raw;
  }
};

// A stream of keys and values, for a range-based for loop. Views are valid until the next step.
class Scan {
 public:
  struct Item {
    std::string_view key;
    const rk_entry *entry = nullptr;
    std::size_t size() const noexcept { return rk_entry_count(entry); }
    // Empty if the key has several siblings: then sibling(i) returns them.
    std::string_view value() const noexcept { return size() == 1 ? sibling(0) : std::string_view(); }
    std::string_view sibling(std::size_t i) const noexcept { return detail::view(rk_entry_value(entry, i)); }
    bool conflicted() const noexcept { return size() > 1; }
  };
  using Iterator = detail::Iterator<Scan, Item>;
  explicit Scan(rk_iter *iter) noexcept : iter_(iter) {}
  std::optional<Item> next() {
    rk_bytes key;
    Item item;
    rk_status status =
        detail::check([&](rk_error *error) { return rk_iter_next(iter_.get(), &key, &item.entry, error); });
    if (status == RK_END) return std::nullopt;
    item.key = detail::view(key);
    return item;
  }
  Iterator begin() { return Iterator(this); }
  Iterator end() { return Iterator(); }

 private:
  detail::Owned<rk_iter, rk_iter_free> iter_;
};

// Several reads and writes in a strong bucket that take effect at one moment; see Bucket::transaction.
class Transaction {
 public:
  std::optional<std::string> get(std::string_view key) {
    rk_entry *raw = nullptr;
    auto get = [&](rk_error *error) { return rk_transaction_get(transaction_.get(), detail::bytes(key), &raw, error); };
    if (detail::check(get) == RK_CONFLICT) conflicted_ = true, throw Restart();
    return detail::value(Entry(raw));
  }
  // Takes the option ttl. Without it, a key that was read keeps its expiry.
  void put(std::string_view key, std::string_view value, const Options &options = {}) {
    rk_opts opts = options.raw();
    rk_transaction *raw = transaction_.get();
    detail::check([&](rk_error *error) { return rk_transaction_put(raw, detail::bytes(key), detail::bytes(value), &opts, error); });
  }
  void erase(std::string_view key) {
    detail::check([&](rk_error *error) { return rk_transaction_delete(transaction_.get(), detail::bytes(key), error); });
  }
  // Adds a job to a queue, whose name needs the {tag} of the transaction.
  void push(std::string_view queue, std::string_view value, std::chrono::milliseconds delay = {}) {
    detail::check([&](rk_error *error) {
      return rk_transaction_push(transaction_.get(), detail::bytes(queue), detail::bytes(value), delay.count(), error);
    });
  }

 private:
  friend class StrongBucket;
  explicit Transaction(rk_transaction *transaction) noexcept : transaction_(transaction) {}
  struct Restart {};  // Ends a run whose next read would break its snapshot.
  // Runs the steps once and commits. False after a conflict: they have to run again.
  bool run(const std::function<void()> &steps) {
    conflicted_ = false;
    try { steps(); } catch (...) { if (!conflicted_) throw; }
    return detail::check([&](rk_error *error) { return rk_transaction_commit(transaction_.get(), error); }) == RK_OK;
  }
  detail::Owned<rk_transaction, rk_transaction_free> transaction_;
  bool conflicted_ = false;
};

// A queue of jobs in a strong bucket. It delivers each job at least once, and the oldest first.
class Queue {
 public:
  struct DeadJob {
    std::string id, value;
    std::uint64_t attempts;
    std::string error;
  };
  // Adds a job, which can be claimed after the delay. Returns its id. Takes the options timeout and retry.
  std::string push(std::string_view value, std::chrono::milliseconds delay = {}, const Options &options = {}) {
    rk_entry *id = nullptr;
    rk_opts opts = options.raw();
    call(rk_push, detail::bytes(value), delay.count(), &opts, &id);
    return std::string(Entry(id)[0]);
  }
  // Claims the oldest job; none if there is no job after wait. ttl: how long the job stays claimed after this process
  // has died, 30 s unless given.
  std::optional<Claim> claim(Time ttl = std::nullopt, Time wait = std::nullopt) {
    rk_claim_handle *raw = nullptr;
    rk_status status = call(rk_claim, detail::ms(ttl), detail::ms(wait), max_attempts_, detail::ms(backoff_), &raw);
    if (status == RK_NOT_FOUND) return std::nullopt;
    return Claim(raw);
  }
  // A worker's loop: calls work for each job, which is done when that returns. An exception fails the job, and
  // ends the loop. Otherwise it outlasts outages, and ends when another thread closes the store.
  void jobs(const std::function<void(Claim &)> &work, Time ttl = std::nullopt) {
    while (std::optional<Claim> job = next(ttl)) {
      try {
        work(*job);
      } catch (const std::exception &error) {
        rk_claim_fail(job->claim_.get(), detail::bytes(error.what()), nullptr);
        throw;
      }
      try {
        job->done();
      } catch (const Error &) {
        // At worst, the job is delivered again.
      }
    }
  }
  rk_job_counts stats() const {
    rk_job_counts counts{};
    call(rk_count_jobs, &counts);
    return counts;
  }
  // The oldest jobs that have used up their attempts, at most limit.
  std::vector<DeadJob> dead(std::size_t limit = 1000) const {
    struct Found { std::vector<DeadJob> jobs; std::size_t limit; bool exhausted; } found{{}, limit, false};
    rk_dead_fn add = [](void *user, rk_bytes id, rk_bytes value, std::uint64_t attempts, rk_bytes error) noexcept -> rk_status {
      auto *to = static_cast<Found *>(user);
      if (to->jobs.size() == to->limit) return RK_END;
      try {
        to->jobs.push_back({std::string(detail::view(id)), std::string(detail::view(value)), attempts,
                            std::string(detail::view(error))});
      } catch (const std::bad_alloc &) {
        to->exhausted = true;
      }
      return to->exhausted ? RK_END : RK_OK;
    };
    call(rk_dead_jobs, add, &found);
    if (found.exhausted) throw std::bad_alloc();
    return std::move(found.jobs);
  }
  // Puts a dead job back into the queue, or deletes it. Both return whether there was one with this id.
  bool requeue(std::string_view id) { return call(rk_requeue_job, detail::bytes(id)) == RK_OK; }
  bool discard(std::string_view id) { return call(rk_discard_job, detail::bytes(id)) == RK_OK; }

 private:
  std::optional<Claim> next(Time ttl) {
    try {
      return claim(ttl, std::chrono::hours(24 * 365 * 100));
    } catch (const Closed &) {
      return std::nullopt;
    }
  }
  friend class StrongBucket;
  Queue(std::shared_ptr<rk_bucket> bucket, std::string_view name, std::int64_t max_attempts, Time backoff)
      : bucket_(std::move(bucket)), name_(name), max_attempts_(max_attempts), backoff_(backoff) {}
  template <typename Function, typename... Arguments>
  rk_status call(Function function, Arguments... arguments) const {
    return detail::call(function, bucket_.get(), detail::bytes(name_), arguments...);
  }
  std::shared_ptr<rk_bucket> bucket_;
  std::string name_;
  std::int64_t max_attempts_;
  Time backoff_;
};

// The operations that both kinds of bucket have. Copies share one handle.
class CommonBucket {
 public:
  using Merge = std::function<std::optional<std::string>(const std::vector<std::string> &)>;
  explicit CommonBucket(rk_bucket *bucket) : bucket_(bucket, rk_bucket_free) {}

  // The value that the resolver picks, or none.
  std::optional<std::string> get(std::string_view key, const Options &options = {}) const {
    rk_entry *raw = nullptr;
    rk_opts opts = options.raw();
    rk_status status = detail::check(
        [&](rk_error *error) { return rk_get(bucket_.get(), detail::bytes(key), &opts, &raw, error); });
    Entry entry(raw);
    if (status == RK_NOT_FOUND) return std::nullopt;
    if (status == RK_CONFLICT) detail::conflict(entry);
    return std::string(entry[0]);
  }
  // Start of the operations that scripts/generate writes. Do not edit.
  // Reads a key. Returns all live siblings and their context. An absent key has no siblings.
  Entry read(std::string_view key, const Options &options = {}) const {
    rk_opts opts = options.raw();
    rk_entry *out{};
    detail::check([&](rk_error *error) {
      return rk_read(bucket_.get(), detail::bytes(key), &opts, &out, error);
    });
    return Entry(out);
  }
  // Stores a value. In a strong bucket, if_absent, if_present or if_match makes the write conditional. It fails with
  // ConditionFailed if the condition does not hold. Returns the new version or context.
  Receipt put(std::string_view key, std::string_view value, const Options &options = {}) {
    rk_opts opts = options.raw();
    rk_receipt *out{};
    detail::check([&](rk_error *error) {
      return rk_put(bucket_.get(), detail::bytes(key), detail::bytes(value), &opts, &out, error);
    });
    return Receipt(out);
  }
  // Deletes a key, with the same conditions as a put. In an eventual bucket, a delete without a context also deletes
  // siblings that the caller has not read. Returns the new version or context.
  Receipt erase(std::string_view key, const Options &options = {}) {
    rk_opts opts = options.raw();
    rk_receipt *out{};
    detail::check([&](rk_error *error) {
      return rk_delete(bucket_.get(), detail::bytes(key), &opts, &out, error);
    });
    return Receipt(out);
  }
  // Sends a message to all who subscribe to the channel now. Each gets it at most once. Nothing is stored.
  void publish(std::string_view channel, std::string_view value, const Options &options = {}) {
    rk_opts opts = options.raw();
    detail::check([&](rk_error *error) {
      return rk_publish(bucket_.get(), detail::bytes(channel), detail::bytes(value), &opts, error);
    });
  }
  // Counts the keys that have a value. Returns their number.
  std::uint64_t count(const Range &range = {}, const Options &options = {}) const {
    rk_range keys = range.raw();
    rk_opts opts = options.raw();
    std::uint64_t out{};
    detail::check([&](rk_error *error) {
      return rk_count(bucket_.get(), &keys, &opts, &out, error);
    });
    return out;
  }
  // Deletes all keys that a scan returns. After a failure, keys that were already deleted stay deleted. Returns their
  // number.
  std::uint64_t clear(const Range &range = {}, const Options &options = {}) {
    rk_range keys = range.raw();
    rk_opts opts = options.raw();
    std::uint64_t out{};
    detail::check([&](rk_error *error) {
      return rk_clear(bucket_.get(), &keys, &opts, &out, error);
    });
    return out;
  }
  // End of the generated operations.
  // Gives the present value of a key, and then its latest state after each change. If the cluster is away for the
  // timeout, 30 s unless given, a step throws, and the watch continues.
  Feed<Change> watch(std::string_view key, Time timeout = std::nullopt) const {
    return feed<Change>(rk_watch, key, detail::ms(timeout));
  }
  Feed<Change> watch_prefix(std::string_view prefix, Time timeout = std::nullopt) const {
    return feed<Change>(rk_watch_prefix, prefix, detail::ms(timeout));
  }
  // Gives the messages that are published from now on: each at most once, in the order of its publisher.
  Feed<Message> subscribe(std::string_view channel) const { return feed<Message>(rk_subscribe, channel); }
  // Copies the keys with a prefix into memory, and keeps them current. The limits are those of rk_mirror.
  Mirror mirror(std::string_view prefix, Time max_age = std::nullopt, std::int64_t max_bytes = -1,
                Time timeout = std::nullopt) const {
    rk_mirror_handle *raw = nullptr;
    detail::call(rk_mirror, get(), detail::bytes(prefix), detail::ms(max_age), max_bytes, detail::ms(timeout), &raw);
    return Mirror(raw);
  }
  // Returns the values in the order of the keys. Throws PartialFailure if some failed, conflicts included.
  std::vector<std::optional<std::string>> get_many(const std::vector<std::string> &keys,
                                                   const Options &options = {}) const {
    std::vector<rk_bytes> raw_keys = raws(keys);
    std::vector<rk_entry *> raw(keys.size());
    std::vector<rk_status> each(keys.size());
    rk_opts opts = options.raw();
    rk_error error = RK_ERROR_INIT;
    rk_status status = rk_get_many(bucket_.get(), raw_keys.data(), keys.size(), &opts, raw.data(), each.data(), &error);
    std::vector<Entry> entries;
    for (rk_entry *entry : raw) entries.emplace_back(entry);
    if (status < 0) detail::raise(error);
    std::vector<std::optional<std::string>> values;
    for (std::size_t i = 0; i < entries.size(); ++i) {
      if (each[i] == RK_CONFLICT) detail::conflict(entries[i]);
      values.push_back(each[i] == RK_OK ? std::optional<std::string>(entries[i][0]) : std::nullopt);
    }
    return values;
  }
  // Throws PartialFailure if some failed.
  void put_many(const std::vector<std::pair<std::string, std::string>> &items, const Options &options = {}) {
    std::vector<rk_bytes> keys, values;
    for (const auto &item : items) {
      keys.push_back(detail::bytes(item.first));
      values.push_back(detail::bytes(item.second));
    }
    rk_opts opts = options.raw();
    detail::check([&](rk_error *error) {
      return rk_put_many(bucket_.get(), keys.data(), values.data(), items.size(), &opts, nullptr, error);
    });
  }
  Scan scan(const Range &range = {}, const Options &options = {}) const {
    rk_iter *iter = nullptr;
    rk_range raw = range.raw();
    rk_opts opts = options.raw();
    detail::check([&](rk_error *error) { return rk_scan(bucket_.get(), &raw, &opts, &iter, error); });
    return Scan(iter);
  }
  rk_bucket *get() const noexcept { return bucket_.get(); }

 protected:
  template <typename Operation, typename... More>
  std::optional<std::string> change(Operation operation, std::string_view key, const Merge &merge, const Options &options,
                                    More... more) {
    MergeCall change{&merge, nullptr};
    rk_entry *raw = nullptr;
    rk_opts opts = options.raw();
    try {
      detail::check([&](rk_error *error) {
        return operation(bucket_.get(), detail::bytes(key), change_in_c, &change, more..., &opts, &raw, error);
      });
    } catch (const Error &) {
      if (change.thrown) std::rethrow_exception(change.thrown);
      throw;
    }
    return detail::value(Entry(raw));
  }
  std::shared_ptr<rk_bucket> bucket_;  // Its queues share it.

 private:
  template <typename Item, typename Open, typename... More>
  Feed<Item> feed(Open open, std::string_view name, More... more) const {
    rk_feed *raw = nullptr;
    detail::call(open, get(), detail::bytes(name), more..., &raw);
    return Feed<Item>(raw);
  }
  struct MergeCall { const Merge *merge; std::exception_ptr thrown; };
  // Exceptions must not reach the C library, so they are kept and thrown again here.
  static rk_status change_in_c(void *user, const rk_entry *now, rk_bytes *out) noexcept {
    auto *change = static_cast<MergeCall *>(user);
    try {
      std::vector<std::string> values;
      for (std::size_t i = 0; i < rk_entry_count(now); ++i) values.emplace_back(detail::view(rk_entry_value(now, i)));
      std::optional<std::string> value = (*change->merge)(values);
      if (!value) return RK_NOT_FOUND;
      void *copy = rk_alloc(value->size());
      if (copy == nullptr) throw std::bad_alloc();
      std::memcpy(copy, value->data(), value->size());
      *out = rk_buf(copy, value->size());
      return RK_OK;
    } catch (...) {
      change->thrown = std::current_exception();
      return RK_CANCELED;
    }
  }
  static std::vector<rk_bytes> raws(const std::vector<std::string> &texts) {
    std::vector<rk_bytes> raws;
    for (const std::string &text : texts) raws.push_back(detail::bytes(text));
    return raws;
  }
};

// The operations of a strong bucket. Give a bucket this type, and the compiler refuses the others.
class StrongBucket : public CommonBucket {
 public:
  using CommonBucket::CommonBucket;
  // Start of the strong operations that scripts/generate writes. Do not edit.
  // Adds by to a decimal integer. An absent key counts as 0. An existing value keeps its expiry. Only in strong
  // buckets. Returns the sum.
  std::int64_t incr(std::string_view key, std::int64_t by = 1, const Options &options = {}) {
    rk_opts opts = options.raw();
    std::int64_t out{};
    detail::check([&](rk_error *error) {
      return rk_incr(bucket_.get(), detail::bytes(key), by, &opts, &out, error);
    });
    return out;
  }
  // Appends to a value. An absent key counts as empty. An existing value keeps its expiry. Only in strong buckets.
  // Returns the new length in bytes.
  std::uint64_t append(std::string_view key, std::string_view value, const Options &options = {}) {
    rk_opts opts = options.raw();
    std::uint64_t out{};
    detail::check([&](rk_error *error) {
      return rk_append(bucket_.get(), detail::bytes(key), detail::bytes(value), &opts, &out, error);
    });
    return out;
  }
  // Gives a value a new time to live, without sending the value. With a ttl of 0, it never expires. The value gets a
  // new version. Only in strong buckets. Returns whether the key exists.
  bool touch(std::string_view key, std::chrono::milliseconds ttl, const Options &options = {}) {
    rk_opts opts = options.raw();
    std::int32_t out{};
    detail::check([&](rk_error *error) {
      return rk_touch(bucket_.get(), detail::bytes(key), ttl.count(), &opts, &out, error);
    });
    return out != 0;
  }
  // Counts a call against a limit that all processes share: limit calls in the time per. A call counts as cost calls,
  // and a cost of 0 only looks. A refused call does not count. Only in strong buckets. Returns whether the call is
  // allowed, how many more would be, and how long to wait after a refusal.
  rk_rate_limit_result rate_limit(std::string_view key, std::uint64_t limit, std::chrono::milliseconds per, std::uint64_t cost = 1, const Options &options = {}) {
    rk_opts opts = options.raw();
    rk_rate_limit_result out{};
    detail::check([&](rk_error *error) {
      return rk_rate_limit(bucket_.get(), detail::bytes(key), limit, per.count(), cost, &opts, &out, error);
    });
    return out;
  }
  // Deletes a queue with all of its jobs, also the claimed and the dead ones. After a failure, jobs that were already
  // deleted stay deleted. Only in strong buckets. Returns their number.
  std::uint64_t delete_queue(std::string_view queue, const Options &options = {}) {
    rk_opts opts = options.raw();
    std::uint64_t out{};
    detail::check([&](rk_error *error) {
      return rk_delete_queue(bucket_.get(), detail::bytes(queue), &opts, &out, error);
    });
    return out;
  }
  // End of the generated strong operations.
  // Changes a value atomically, and returns the new one. update gets the present value, or none, and
  // returns the new one; none deletes the key. It runs again if another writer changes the key meanwhile. If the call that
  // the option retry repeats has taken effect, update does not run, and the result is the present value.
  using Update = std::function<std::optional<std::string>(const std::optional<std::string> &)>;
  std::optional<std::string> update(std::string_view key, const Update &update, const Options &options = {}) {
    auto change_one = [&](const std::vector<std::string> &now) {
      return update(now.empty() ? std::nullopt : std::optional<std::string>(now[0]));
    };
    return change(rk_update, key, change_one, options);
  }
  // Calls steps(Transaction &), writes all its changes at once, and returns what it returned. It runs again if another writer
  // changes a key that it has read. After an exception nothing is written. All keys need the same {tag}.
  // If the call that the option retry repeats has taken effect, steps does not run, and the result is Result().
  template <typename Steps, typename Result = std::decay_t<std::invoke_result_t<Steps &, Transaction &>>>
  Result transaction(Steps &&steps, const Options &options = {}) {
    rk_transaction *raw = nullptr;
    rk_opts opts = options.raw();
    if (detail::check([&](rk_error *error) { return rk_begin(bucket_.get(), &opts, &raw, error); }) == RK_END) return Result();
    Transaction transaction(raw);
    if constexpr (std::is_void_v<Result>) {
      while (!transaction.run([&] { steps(transaction); })) {}
    } else {
      std::optional<Result> result;
      while (!transaction.run([&] { result.emplace(steps(transaction)); })) {}
      return std::move(*result);
    }
  }
  // Takes a lock, in the order of arrival. ttl: how long it lives after its holder has died, 10 s unless given. wait: how
  // long to wait for another holder, as long as the ttl unless given; then it throws ConditionFailed. permits: how many may
  // hold it at once.
  Lock lock(std::string_view key, Time ttl = std::nullopt, Time wait = std::nullopt, std::uint32_t permits = 1) {
    rk_lock_handle *raw = nullptr;
    detail::call(rk_semaphore, get(), detail::bytes(key), permits, detail::ms(ttl), detail::ms(wait), &raw);
    return Lock(raw);
  }
  // Returns the value of a key. If there is none, one process calls compute and stores the result with the option ttl. The
  // others wait for it, for 60 s unless wait is given.
  std::string get_or_set(std::string_view key, const std::function<std::string()> &compute, const Options &options = {},
                         Time wait = std::nullopt) {
    auto computed = [&](const std::vector<std::string> &) { return compute(); };
    return change(rk_get_or_set, key, computed, options, detail::ms(wait)).value();
  }
  // A queue of jobs, whose name is apart from the keys. A job that it claims is dead after max_attempts, 5 unless given.
  // backoff is the pause after its first failure, 4 s unless given.
  Queue queue(std::string_view name, std::int64_t max_attempts = -1, Time backoff = std::nullopt) {
    return Queue(bucket_, name, max_attempts, backoff);
  }
};

class Bucket;

// The operations of an eventual bucket. Copy a bucket to this type, and the compiler refuses the others.
class EventualBucket : public CommonBucket {
 public:
  EventualBucket(const Bucket &bucket);
  // Merges the siblings of a key: stores the result of merge; no result deletes the key. An exception
  // in merge ends the call and is thrown again here.
  std::optional<std::string> merge(std::string_view key, const Merge &merge, const Options &options = {}) {
    return change(rk_merge, key, merge, options);
  }
};

// A named keyspace of a store, of either kind. An operation of the other kind throws InvalidArgument.
class Bucket : public StrongBucket {
 public:
  using StrongBucket::StrongBucket;
  std::optional<std::string> merge(std::string_view key, const Merge &merge, const Options &options = {}) {
    return EventualBucket(*this).merge(key, merge, options);
  }
};

inline EventualBucket::EventualBucket(const Bucket &bucket) : CommonBucket(bucket) {}

// A long operation. It continues without its handle.
class Task {
 public:
  // Its id, for the command task of Store::admin.
  std::string id() const { return rk_task_id(task_.get()); }
  // From 0 to 1. It is 1 only when the task is done.
  double progress() const noexcept { return rk_task_progress(task_.get()); }
  // Waits until the task has ended. Throws its error if it failed.
  void wait() const {
    detail::check([&](rk_error *error) { return rk_task_wait(task_.get(), -1, error); });
  }
  // Throws Timeout if the task is still running then. It continues.
  void wait(std::chrono::milliseconds timeout) const {
    detail::check([&](rk_error *error) { return rk_task_wait(task_.get(), timeout.count(), error); });
  }
  void cancel() const {
    detail::check([&](rk_error *error) { return rk_task_cancel(task_.get(), error); });
  }

 private:
  friend class Store;
  explicit Task(rk_task *task) : task_(task) {}
  detail::Owned<rk_task, rk_task_free> task_;
};

// A node or a client, which is also its default bucket. The destructor closes it.
class Store : public Bucket {
 public:
  // Opens one node without a port that keeps its data in memory. Options as for rk_open.
  static Store memory(const std::string &options = "") { return opened(rk_open, nullptr, options.c_str()); }
  static Store open(const std::string &path, const std::string &options = "") {
    return opened(rk_open, path.c_str(), options.c_str());
  }
  static Store connect(const std::string &uri) { return opened(rk_connect, uri.c_str()); }
  // Opens the node or client that the variables RINGKEEP_* describe, as rk_from_env does.
  static Store from_env() { return opened(rk_from_env, nullptr); }
  static Store from_env(const std::string &path) { return opened(rk_from_env, path.c_str()); }
  Bucket bucket(const std::string &name) const { return Bucket(open_bucket(store_.get(), name.c_str())); }
  // Waits until the store can serve operations.
  void ready() const {
    detail::check([&](rk_error *error) { return rk_ready(store_.get(), -1, error); });
  }
  void ready(std::chrono::milliseconds timeout) const {
    detail::check([&](rk_error *error) { return rk_ready(store_.get(), timeout.count(), error); });
  }
  // Idempotent.
  void close() {
    detail::check([&](rk_error *error) { return rk_close(store_.get(), -1, error); });
  }
  void close(std::chrono::milliseconds timeout) {
    detail::check([&](rk_error *error) { return rk_close(store_.get(), timeout.count(), error); });
  }
  // Runs an admin command with JSON arguments, and returns its answer as JSON.
  std::string admin(const std::string &command, const std::string &json = "") const {
    rk_entry *raw = nullptr;
    detail::check(
        [&](rk_error *error) { return rk_admin(store_.get(), command.c_str(), json.c_str(), &raw, error); });
    return std::string(Entry(raw)[0]);
  }
  // Waits until the archive has all writes that were acknowledged before. Throws, for good, if a recovery may have
  // lost one that this store has made after `since`.
  void wait_archived(std::chrono::milliseconds timeout = std::chrono::minutes(1),
                     std::chrono::system_clock::time_point since = {}) const {
    const auto since_ms = std::chrono::duration_cast<std::chrono::milliseconds>(since.time_since_epoch()).count();
    admin("wait_archived",
          "{\"timeout_ms\": " + std::to_string(timeout.count()) + ", \"since_ms\": " + std::to_string(since_ms) + "}");
  }
  // Starts a long operation, such as repair, backup or restore. Arguments in JSON, as for rk_task_start.
  Task start_task(const std::string &command, const std::string &json = "") const {
    rk_task *raw = nullptr;
    detail::check(
        [&](rk_error *error) { return rk_task_start(store_.get(), command.c_str(), json.c_str(), &raw, error); });
    return Task(raw);
  }
  // Empty for a client. address() is also empty for a node without a port.
  std::string id() const { return text(rk_node_id(store_.get())); }
  std::string address() const { return text(rk_address(store_.get())); }
  rk_store *get_store() const noexcept { return store_.get(); }

 private:
  friend class Cluster;
  explicit Store(rk_store *store) : Store(detail::Owned<rk_store, rk_store_free>(store)) {}
  explicit Store(detail::Owned<rk_store, rk_store_free> store)
      : Bucket(open_bucket(store.get(), nullptr)), store_(std::move(store)) {}
  template <typename Open, typename... Texts>
  static Store opened(Open open, Texts... texts) {
    rk_store *store = nullptr;
    detail::check([&](rk_error *error) { return open(texts..., &store, error); });
    return Store(store);
  }
  static rk_bucket *open_bucket(rk_store *store, const char *name) {
    rk_bucket *bucket = nullptr;
    detail::check([&](rk_error *error) { return rk_bucket_open(store, name, &bucket, error); });
    return bucket;
  }
  static std::string text(const char *text) { return text == nullptr ? std::string() : std::string(text); }
  detail::Owned<rk_store, rk_store_free> store_;
};

}  // namespace ringkeep

#endif
