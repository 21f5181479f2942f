//! Draws conclusions from the addresses of the seeds: whom to dial, this node's own address, and whether these
//! nodes may create a cluster together.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use xxhash_rust::xxh3::xxh3_64;

use ringkeep_base::env::Deadline;
use ringkeep_base::settings::{Settings, is_loopback, parse_address};
use ringkeep_wire::Transport;

/// The usual reason why a name lacks nodes that are not ready.
const HINT: &str = "a headless service needs publishNotReadyAddresses";

/// Returns the address from which a port on all addresses reaches one of `others`. `None` if no name is known yet.
pub(crate) async fn own_address(
    transport: &dyn Transport,
    bound: SocketAddr,
    others: &[String],
    deadline: Deadline,
) -> Option<String> {
    for other in others {
        let found = deadline
            .limit(transport.resolve(other))
            .await
            .unwrap_or_default();
        let sources = found
            .iter()
            .filter_map(|address| transport.source_towards(address));
        // A port on `::` also accepts IPv4, but a port on `0.0.0.0` no IPv6.
        let usable = sources.filter(|source| bound.is_ipv6() || source.is_ipv4());
        if let Some(source) = usable.max_by_key(IpAddr::is_ipv6) {
            return Some(SocketAddr::new(source, bound.port()).to_string());
        }
    }
    None
}

/// The name that lists all replicas, if that is the only seed of an ephemeral node.
pub(crate) fn replicas_name(settings: &Settings) -> Option<&str> {
    let [seed] = settings.seeds.as_slice() else {
        return None;
    };
    let (host, _) = parse_address(seed).ok()?;
    let is_name = host.parse::<IpAddr>().is_err() && !is_loopback(&host);
    (settings.ephemeral && is_name).then_some(seed)
}

/// Leaves out the founders that refuse connections, if at least `expect` and more than two thirds remain.
/// The bar is high because those that refuse may be the members of an earlier cluster (decision 0061).
pub(super) fn without_refusing(
    listed: Vec<String>,
    refuses: impl Fn(&str) -> bool,
    expect: u32,
) -> Vec<String> {
    let rest: Vec<_> = listed
        .iter()
        .filter(|address| !refuses(address))
        .cloned()
        .collect();
    let is_enough = rest.len() >= expect as usize && rest.len() * 3 > listed.len() * 2;
    if is_enough { rest } else { listed }
}

/// The result of looking up all seeds: for each, its addresses.
#[derive(Clone, Debug, Default)]
pub(super) struct Lookup(pub(super) Vec<(String, Vec<String>)>);

fn is_ipv6(address: &str) -> bool {
    address.starts_with('[')
}

impl Lookup {
    /// The addresses of seeds that have several, and the other seeds themselves.
    pub(super) fn targets(&self) -> Vec<String> {
        let mut targets = Vec::new();
        for (seed, found) in &self.0 {
            let addresses = if found.len() > 1 {
                found.as_slice()
            } else {
                std::slice::from_ref(seed)
            };
            for target in addresses {
                if !targets.contains(target) {
                    targets.push(target.clone());
                }
            }
        }
        targets
    }

    /// Whether the only seed is a name for several nodes, so that it cannot be this node's own address.
    pub(super) fn is_one_name_for_several(&self) -> bool {
        let has_several = |found: &[String], v6| {
            found
                .iter()
                .filter(|address| is_ipv6(address) == v6)
                .count()
                > 1
        };
        matches!(self.0.as_slice(), [(_, found)] if has_several(found, false) || has_several(found, true))
    }

    /// The addresses of all nodes, if these may create a cluster: there are enough, and this node is one of them.
    ///
    /// # Errors
    /// A text that says what is missing. Empty if the seeds contain no name.
    pub(super) fn founders(
        &self,
        own: Option<&str>,
        settings: &Settings,
    ) -> Result<Vec<String>, String> {
        // A node with an address of each family must count once.
        let found = self.0.iter().flat_map(|(_, found)| found);
        let is_own_family =
            |address: &&String| own.is_none_or(|own| is_ipv6(own) == is_ipv6(address));
        let addresses: BTreeSet<_> = found.filter(is_own_family).collect();
        let hosts = self
            .0
            .iter()
            .filter_map(|(seed, _)| Some(parse_address(seed).ok()?.0));
        let names: Vec<_> = hosts
            .filter(|host| host.parse::<IpAddr>().is_err())
            .collect();
        let names = names.join(", ");
        let count = addresses.len();
        let expect = settings.expect as usize;
        if names.is_empty() {
            return Err(String::new());
        }
        if count == 0 {
            return Err(format!("{names} has 0 of {expect} addresses: {HINT}"));
        }
        let Some(own) = own else {
            return Err(format!(
                "no address of {names} can be reached from listen: set listen or advertise"
            ));
        };
        if !addresses.iter().any(|address| *address == own) {
            return Err(format!(
                "the addresses of {names} do not include this node's, {own}: {HINT}"
            ));
        }
        if count < expect {
            return Err(format!(
                "{names} has {count} of {expect} addresses: start more nodes, or lower expect; {HINT}"
            ));
        }
        Ok(addresses.into_iter().cloned().collect())
    }
}

/// Identifies a list of founders in the requests of Paxos. Never 0.
pub(super) fn hash(founders: &[String]) -> u64 {
    xxh3_64(founders.join(",").as_bytes()).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn founders(found: &[&str], own: &str) -> Result<Vec<String>, String> {
        let found = found.iter().map(|&address| address.to_owned()).collect();
        Lookup(vec![("app.internal:7400".to_owned(), found)])
            .founders(Some(own), &Settings::default())
    }

    #[test]
    fn founders_are_enough_nodes_among_which_this_one_finds_itself() {
        let a = "10.0.0.1:7400";
        let b = "10.0.0.2:7400";
        let c = "10.0.0.3:7400";
        assert_eq!(founders(&[a, b, c], b).unwrap(), [a, b, c]);
        assert!(
            founders(&[], a)
                .unwrap_err()
                .starts_with("app.internal has 0 of 3 addresses: a headless")
        );
        assert!(
            founders(&[a, b, c], "10.0.0.4:7400")
                .unwrap_err()
                .contains("do not include this node's")
        );
        let both_families = founders(&[a, b, "[fd00::1]:7400", "[fd00::2]:7400"], a);
        assert!(both_families.unwrap_err().contains("has 2 of 3 addresses"));
    }
}
