//! Cluster member in Rust: `node DIRECTORY LISTEN SEEDS`. SEEDS are separated by commas; `-`
//! creates a new cluster. Prints `ready ID`, answers each line of input, and shuts down gracefully when the
//! input ends. `src/member.rs` lists the requests.

use std::io::BufRead;
use std::time::Duration;

use ringkeep::{BucketChanges, Env, Error, ErrorKind, Lock, Node, Receipt, Settings, Version};
use ringkeep_process::EVENTUAL;
use serde_json::json;

type Failure = Box<dyn std::error::Error>;

/// Reads a key of the eventual bucket.
async fn get(node: &Node, key: &str) -> String {
    match node.bucket(EVENTUAL).get(key.to_owned()).r(1).await {
        Ok(Some(value)) => String::from_utf8_lossy(&value).into_owned(),
        Ok(None) => "-".to_owned(),
        Err(error) => format!("error {error}"),
    }
}

async fn status(node: &Node) -> Result<String, Failure> {
    let metrics: serde_json::Map<_, _> = node
        .metrics()
        .into_iter()
        .map(|(name, value)| (name, json!(value)))
        .collect();
    let member = |member: ringkeep_store::MemberInfo| json!({ "id": member.id, "state": member.state, "hints_pending": member.hints_pending });
    let status = node.status().await?;
    let members: Vec<_> = status.members.into_iter().map(member).collect();
    let status = json!({ "health": status.health, "members": members });
    Ok(json!({ "status": status, "metrics": metrics }).to_string())
}

/// Carries out a request on the default bucket, which is strong. Returns the results. `held` is the only lock
/// that this member holds.
async fn act(node: &Node, held: &mut Option<Lock>, request: &[&str]) -> Result<String, Error> {
    let bucket = node.default_bucket().strong();
    let number = |text: &str| {
        text.parse::<u64>()
            .map_err(|error| Error::invalid(error.to_string()))
    };
    let version = |receipt: Receipt| {
        receipt
            .version()
            .map(|version| version.to_string())
            .unwrap_or_default()
    };
    let none = || Error::invalid("this member holds no lock");
    Ok(match *request {
        ["incr", key] => bucket.incr(key.to_owned(), 1).await?.to_string(),
        ["claim", key, value] => version(
            bucket
                .put(key.to_owned(), value.to_owned())
                .if_absent()
                .await?,
        ),
        ["replace", key, seen, value] => {
            let seen = Version::from_number(number(seen)?);
            version(
                bucket
                    .put(key.to_owned(), value.to_owned())
                    .if_match(seen)
                    .await?,
            )
        }
        ["read", key] => {
            let entry = bucket.read(key.to_owned()).await?;
            match (entry.version(), entry.value()?) {
                (Some(version), Some(value)) => {
                    format!("{version} {}", String::from_utf8_lossy(&value.bytes))
                }
                _ => String::new(),
            }
        }
        ["lock", key, ttl_ms] => {
            let ttl = Duration::from_millis(number(ttl_ms)?);
            let lock = bucket
                .lock(key.to_owned())
                .ttl(ttl)
                .wait(Duration::ZERO)
                .await?;
            held.insert(lock).fence().to_string()
        }
        ["allow_local_reads"] => {
            let changes = BucketChanges {
                local_reads: Some(true),
                ..BucketChanges::default()
            };
            node.alter_bucket(bucket.name(), changes)
                .await
                .map(|_| String::new())?
        }
        ["local_reads"] => node
            .metrics()
            .get("local_reads")
            .copied()
            .unwrap_or_default()
            .to_string(),
        ["check"] => held
            .as_ref()
            .ok_or_else(none)?
            .check()
            .map(|()| String::new())?,
        ["release"] => held
            .take()
            .ok_or_else(none)?
            .release()
            .await
            .map(|()| String::new())?,
        _ => return Err(Error::invalid(format!("unknown request {request:?}"))),
    })
}

async fn answer(node: &Node, held: &mut Option<Lock>, line: &str) -> Result<String, Failure> {
    let request: Vec<&str> = line.split(' ').collect();
    match *request {
        ["status"] => return status(node).await,
        ["get", key] => return Ok(get(node, key).await),
        _ => {}
    }
    Ok(match act(node, held, &request).await {
        Ok(results) => format!("done {results}"),
        Err(error) if error.kind() == ErrorKind::ConditionFailed => "refused".to_owned(),
        Err(error) if error.maybe_applied() => format!("unknown {error}"),
        Err(error) => format!("failed {error}"),
    })
}

fn main() -> Result<(), Failure> {
    let mut arguments = std::env::args().skip(1);
    let mut next = || arguments.next().ok_or("usage: node DIRECTORY LISTEN SEEDS");
    let path = next()?;
    let listen = next()?;
    let seeds = next()?;
    let seeds: Vec<String> = seeds
        .split(',')
        .filter(|seed| *seed != "-")
        .map(str::to_owned)
        .collect();
    let settings = Settings {
        path: Some(path.into()),
        listen: Some(listen),
        create: seeds.is_empty(),
        seeds,
        insecure: true,
        ..Settings::default()
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    let node = runtime.block_on(async {
        let node = Node::open(settings, Env::system(runtime.handle().clone())?).await?;
        node.ready(Some(Duration::from_secs(60))).await?;
        Ok::<_, ringkeep::Error>(node)
    })?;
    println!("ready {}", node.id());
    let mut held = None;
    for line in std::io::stdin().lock().lines() {
        println!("{}", runtime.block_on(answer(&node, &mut held, &line?))?);
    }
    Ok(runtime.block_on(node.close(None))?)
}
