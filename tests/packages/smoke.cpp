// First steps with the installed C++ header: values, updates, merges, scans, exceptions, a test cluster, and what
// strong buckets add: conditions, counters, transactions, locks, retries and queues. Also feeds and mirrors.
#include <ringkeep.hpp>
#include <ringkeep_testing.hpp>

#include <cstdlib>
#include <iostream>

// Whether the call fails with this kind of error.
template <typename Kind>
static bool fails(const std::function<void()> &call) {
  try {
    call();
  } catch (const Kind &) {
    return true;
  }
  return false;
}

static bool conditions_and_counters(ringkeep::StrongBucket &db) {
  using ringkeep::Options;
  std::uint64_t first = db.put("seat", "Ada", Options().if_absent()).version();
  std::uint64_t second = db.put("seat", "Bob", Options().if_match(first)).version();
  bool shown = false;
  try {
    db.put("seat", "Eve", Options().if_absent());
  } catch (const ringkeep::ConditionFailed &error) {
    shown = error.value() == "Bob" && error.version() == second;
  }
  return shown && second > first && db.read("seat").version() == second &&
         fails<ringkeep::ConditionFailed>([&] { db.erase("seat", Options().if_match(first)); }) &&
         fails<ringkeep::ConditionFailed>([&] { db.put("free", "Eve", Options().if_present()); }) && db.incr("visits") == 1 &&
         db.incr("visits", 41) == 42 && db.append("log", "one ") == 4 && db.append("log", "two") == 7 && db.get("log") == "one two" &&
         db.touch("log", std::chrono::hours(1)) && db.read("log").expires(0) && !db.touch("free", std::chrono::hours(1));
}

static bool transactions(ringkeep::StrongBucket &db) {
  db.put("{bank}:ada", "100");
  int runs = 0;
  int balance = db.transaction([&](ringkeep::Transaction &steps) {
    int seen = std::stoi(steps.get("{bank}:ada").value());
    // Another writer changes the key after the first read, so the steps run again.
    if (++runs == 1) db.put("{bank}:ada", "50");
    // This read would break the snapshot of the first run, so it ends that run.
    steps.get("{bank}:bob");
    if (runs == 1) std::abort();
    steps.put("{bank}:ada", std::to_string(seen - 10));
    steps.put("{bank}:bob", "10");
    return seen;
  });
  bool good = runs == 2 && balance == 50 && db.get("{bank}:ada") == "40" && db.get("{bank}:bob") == "10";
  try {
    db.transaction([](ringkeep::Transaction &steps) {
      steps.erase("{bank}:ada");
      throw std::logic_error("enough");
    });
    good = false;
  } catch (const std::logic_error &) {
  }
  db.transaction([](ringkeep::Transaction &steps) { steps.erase("{bank}:bob"); });
  return good && db.get("{bank}:ada") == "40" && !db.get("{bank}:bob");
}

static bool locks(ringkeep::StrongBucket &db) {
  std::uint64_t fence = 0;
  {
    ringkeep::Lock lock = db.lock("report");
    lock.check();
    fence = lock.fence();
    if (!fails<ringkeep::ConditionFailed>([&] { db.lock("report", std::nullopt, std::chrono::milliseconds(0)); })) return false;
  }
  // The end of its scope has released the first lock.
  ringkeep::Lock later = db.lock("report", std::chrono::seconds(5));
  later.release();
  return later.fence() > fence && fails<ringkeep::ConditionFailed>([&] { later.check(); });
}

// Far longer than necessary, because the machine may be slow.
static const std::chrono::minutes WAIT(2);

static bool queues(ringkeep::Store &db) {
  // The queue outlives its bucket.
  ringkeep::Queue mail = db.bucket("default").queue("{m}mail", 2);
  std::string id = mail.push("hello");
  // The end of its scope gives a job back, and the second time it is dead.
  for (std::uint64_t attempt = 1; attempt <= 2; ++attempt) {
    auto job = mail.claim(std::nullopt, WAIT);
    if (!job || job->id() != id || job->value() != "hello" || job->attempts() != attempt) return false;
  }
  auto dead = mail.dead();
  if (mail.claim() || dead.size() != 1 || dead[0].id != id || !mail.dead(0).empty() || !mail.requeue(id) || mail.discard(id)) return false;
  mail.push("last");
  try {
    mail.jobs([](ringkeep::Claim &job) {
      if (job.value() == "last") job.done(), throw std::logic_error("enough");
    });
    return false;
  } catch (const std::logic_error &) {
  }
  db.transaction([](ringkeep::Transaction &steps) { steps.push("{m}mail", "later", std::chrono::hours(1)); });
  return !mail.claim() && mail.stats().waiting == 1 && mail.stats().claimed == 0;
}

static bool limits_and_caches(ringkeep::StrongBucket &db) {
  using namespace std::chrono_literals;
  auto first = db.lock("gpu", std::nullopt, WAIT, 2), second = db.lock("gpu", std::nullopt, WAIT, 2);
  auto give_up = []() -> std::string { throw std::logic_error("enough"); };
  return fails<ringkeep::ConditionFailed>([&] { db.lock("gpu", std::nullopt, 0ms, 2); }) && db.rate_limit("ada", 1, 1h).allowed &&
         db.rate_limit("ada", 1, 1h).retry_after_ms > 0 && fails<std::logic_error>([&] { db.get_or_set("sum", give_up); }) &&
         db.get_or_set("sum", [] { return "42"; }) == "42" && db.get_or_set("sum", give_up) == "42";
}

static bool feeds_and_mirrors(ringkeep::Bucket &db) {
  std::uint64_t version = db.put("flags:beta", "on").version();
  ringkeep::Mirror flags = db.mirror("flags:");
  bool good = flags.get("flags:beta") == "on" && flags.keys() == std::vector<std::string>{"flags:beta"} &&
              db.watch("flags:beta").next(WAIT).value().version == version;
  std::string seen;
  auto watch = db.watch_prefix("flags:");
  for (const auto &change : watch) {
    seen += change.key + "=" + change.value.value_or("none") + ";";
    if (change.value) db.erase(change.key);
    else watch.close();
  }
  flags.sync(WAIT);
  auto room = db.subscribe("room");
  db.publish("room", "hi");
  return good && seen == "flags:beta=on;flags:beta=none;" && !flags.get("flags:beta") && flags.age() < WAIT &&
         room.next(WAIT).value().value == "hi" && !room.next(std::chrono::milliseconds(1));
}

template <typename Bucket, typename = void>
constexpr bool can_count = false;
template <typename Bucket>
constexpr bool can_count<Bucket, std::void_t<decltype(&Bucket::incr)>> = true;
template <typename Bucket, typename = void>
constexpr bool can_merge = false;
template <typename Bucket>
constexpr bool can_merge<Bucket, std::void_t<decltype(&Bucket::merge)>> = true;
static_assert(can_count<ringkeep::StrongBucket> && !can_merge<ringkeep::StrongBucket>);
static_assert(can_merge<ringkeep::EventualBucket> && !can_count<ringkeep::EventualBucket>);

// Each kind of bucket refuses the options of the other.
static bool kinds(ringkeep::Store &db) {
  using ringkeep::Consistency;
  using ringkeep::InvalidArgument;
  using ringkeep::Options;
  db.admin("create_bucket", "{\"name\": \"carts\", \"kind\": \"eventual\"}");
  auto carts = db.bucket("carts");
  db.put("kind", "strong");
  carts.put("kind", "eventual", Options().consistency(Consistency::one));
  auto first = [](const std::vector<std::string> &siblings) { return siblings.at(0); };
  return carts.merge("kind", first) == "eventual" && db.get("kind", Options().consistency(Consistency::one)) == "strong" &&
         carts.get("kind", Options().consistency(Consistency::quorum)) == "eventual" &&
         fails<InvalidArgument>([&] { db.get("kind", Options().consistency(Consistency::quorum)); }) &&
         fails<InvalidArgument>([&] { db.put("kind", "x", Options().w(1)); }) &&
         fails<InvalidArgument>([&] { carts.put("kind", "x", Options().if_absent()); }) &&
         fails<InvalidArgument>([&] { carts.incr("visits"); });
}

// An increment that two nodes could not confirm is repeated, and counts once.
static bool retries(ringkeep::Cluster &cluster) {
  using ringkeep::Options;
  auto client = cluster.client();
  client.incr("visits");
  cluster.partition({{0}, {1}});
  std::string request;
  // On a slow machine, the time may be over before the leader has begun. Then there is nothing to repeat.
  for (int tries = 0; tries < 100 && request.empty(); ++tries) {
    try {
      client.incr("visits", 1, Options().timeout(std::chrono::seconds(1)));
    } catch (const ringkeep::Error &error) {
      request = error.request();
    }
  }
  cluster.heal();
  for (int tries = 0; tries < 100 && !request.empty(); ++tries) {
    try {
      return client.incr("visits", 1, Options().retry(request)) == 2;
    } catch (const ringkeep::Error &error) {
      if (!error.retryable()) throw;
    }
  }
  return false;
}

static bool from_env() {
  auto first = ringkeep::Store::from_env("shared-cpp"), second = ringkeep::Store::from_env("shared-cpp");
  bool shared = first.incr("visits") == 1 && second.incr("visits") == 2 && ringkeep::Store::from_env().incr("visits") == 1;
  setenv("RINGKEEP_SEED", "app.internal:7400", 1);
  return shared && fails<ringkeep::InvalidArgument>([] { ringkeep::Store::from_env(); });
}

struct Application : ringkeep::Store {
  Application() : Store(memory()) {}
};

int main() {
  auto db = ringkeep::Store::open("data-cpp");
  db.put("user:1", "Ada");
  db.put("user:2", "Grace", ringkeep::Options().timeout(std::chrono::seconds(60)));
  auto updated = db.update("user:1", [](const std::optional<std::string> &name) -> std::optional<std::string> {
    return name.value() + " Lovelace";
  });
  db.admin("create_bucket", "{\"name\": \"lists\", \"kind\": \"eventual\"}");
  ringkeep::EventualBucket lists = db.bucket("lists");
  auto merged = lists.merge("k", [](const std::vector<std::string> &siblings) -> std::optional<std::string> {
    return std::to_string(siblings.size()) + " siblings";
  });
  std::string names;
  for (const auto &item : db.scan({"user:", "", "", -1})) names += std::string(item.value()) + ";";
  bool refused = false;
  try {
    db.bucket("carts").get("k");
  } catch (const ringkeep::NoSuchBucket &error) {
    refused = std::string(error.kind()) == "NO_SUCH_BUCKET";
  }
  bool thrown = false;
  try {
    db.update("user:1", [](const std::optional<std::string> &) -> std::optional<std::string> {
      throw std::logic_error("enough");
    });
  } catch (const std::logic_error &) {
    thrown = true;
  }
  bool good = updated == "Ada Lovelace" && merged == "0 siblings" && names == "Ada Lovelace;Grace;" && !db.get("nope") && refused && thrown &&
              db.count() == 2 && db.get_many({"user:2", "nope"})[0] == "Grace" && db.erase("user:2").version() > 0 &&
              from_env();
  db.close();
  Application strong;
  if (!conditions_and_counters(strong) || !transactions(strong) || !locks(strong) || !kinds(strong) || !queues(strong) ||
      !limits_and_caches(strong) || !feeds_and_mirrors(strong)) {
    std::cerr << "a strong bucket gave a wrong result\n";
    good = false;
  }
  ringkeep::Cluster cluster(2, 2);
  if (!retries(cluster)) {
    std::cerr << "a repeated increment gave a wrong result\n";
    good = false;
  }
  auto client = cluster.client();
  client.put("k", "v");
  cluster.partition({{0}, {1}});
  cluster.heal();
  cluster.settle();
  good = good && cluster.node(1).get("k") == "v";
  ringkeep::Task repair = client.start_task("repair");
  repair.wait(std::chrono::seconds(120));
  good = good && repair.progress() == 1.0 && !repair.id().empty() && client.clear() == 2 && client.count() == 0;
  bool canceled = true;
  try {
    client.start_task("drop_bucket", "{\"name\": \"default\"}").cancel();
    canceled = false;
  } catch (const ringkeep::InvalidArgument &) {
  }
  good = good && canceled;
  try {
    client.wait_archived(std::chrono::seconds(120));
    good = false;
  } catch (const ringkeep::InvalidArgument &) {
    // This cluster has no archive.
  }
  if (!good) std::cerr << "got " << names << "\n";
  return good ? 0 : 1;
}
