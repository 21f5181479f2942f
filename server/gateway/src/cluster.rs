//! `CLUSTER`: presents the members as a Redis cluster. Every node can coordinate every key, so slots only
//! tell clients which node to ask first. They are spread evenly over the members with a Redis gateway, and no
//! node replies `MOVED`.

use std::net::IpAddr;

use ringkeep_base::settings::{is_loopback, parse_address};
use ringkeep_node::Gateway;
use ringkeep_ring::hash::tag;

use super::help::{self, other_subcommand};
use super::reply::Reply;
use super::request::Request;
use super::session::Session;

/// Number of slots in a Redis cluster.
const SLOTS: usize = 16_384;

/// A member and its range of slots, both ends inclusive.
struct NodeSlots {
    id: String,
    host: String,
    port: u16,
    first: usize,
    last: usize,
}

/// Assigns slots to the members in order. `me` is this node, and `local` is the address that the client
/// connected to.
fn seats(gateways: Vec<Gateway>, me: &str, local: Option<IpAddr>) -> Vec<NodeSlots> {
    let remote = local.filter(|ip| !ip.is_loopback());
    let without_slots = |Gateway { id, address }| {
        let (mut host, port) = parse_address(&address).ok()?;
        // If this node announces a loopback address, a remote client needs the address that it connected to.
        if let Some(ip) = remote
            && id == me
            && is_loopback(&host)
        {
            host = ip.to_string();
        }
        Some(NodeSlots {
            id,
            host,
            port,
            first: 0,
            last: 0,
        })
    };
    let mut nodes: Vec<NodeSlots> = gateways
        .into_iter()
        .filter_map(without_slots)
        .take(SLOTS)
        .collect();
    let count = nodes.len();
    for (index, node) in nodes.iter_mut().enumerate() {
        node.first = index * SLOTS / count;
        node.last = (index + 1) * SLOTS / count - 1;
    }
    nodes
}

pub(super) fn run(session: &mut Session, request: &Request) -> Reply {
    let subcommand = request
        .get(1)
        .map(|name| name.to_ascii_lowercase())
        .unwrap_or_default();
    let seats = || {
        seats(
            session.shared.gateways(),
            &session.shared.id(),
            session.local,
        )
    };
    match (subcommand.as_slice(), request.get(2..).unwrap_or_default()) {
        (b"slots", []) => Reply::Array(seats().iter().map(slots).collect()),
        (b"shards", []) => Reply::Array(seats().iter().map(shard).collect()),
        (b"nodes", []) => {
            let me = session.shared.id();
            Reply::Text(seats().iter().map(|seat| node_line(seat, &me)).collect())
        }
        (b"info", []) => Reply::Text(info(seats().len())),
        (b"myid", []) => Reply::bulk(session.shared.id()),
        (b"keyslot", [key]) => Reply::count(slot(key)),
        (b"slots" | b"shards" | b"nodes" | b"info" | b"myid" | b"keyslot", _) => {
            Reply::wrong_arity(&format!("cluster|{}", String::from_utf8_lossy(&subcommand)))
        }
        _ => other_subcommand("CLUSTER", help::CLUSTER, request),
    }
}

fn slots(seat: &NodeSlots) -> Reply {
    let node = vec![
        Reply::bulk(seat.host.as_str()),
        Reply::Integer(seat.port.into()),
        Reply::bulk(seat.id.as_str()),
        Reply::Array(Vec::new()),
    ];
    Reply::Array(vec![
        Reply::count(seat.first),
        Reply::count(seat.last),
        Reply::Array(node),
    ])
}

fn shard(seat: &NodeSlots) -> Reply {
    let node = Reply::map([
        ("id", Reply::bulk(seat.id.as_str())),
        ("port", Reply::Integer(seat.port.into())),
        ("ip", Reply::bulk(seat.host.as_str())),
        ("endpoint", Reply::bulk(seat.host.as_str())),
        ("role", Reply::bulk("master")),
        ("replication-offset", Reply::Integer(0)),
        ("health", Reply::bulk("online")),
    ]);
    let slots = vec![Reply::count(seat.first), Reply::count(seat.last)];
    Reply::map([
        ("slots", Reply::Array(slots)),
        ("nodes", Reply::Array(vec![node])),
    ])
}

fn node_line(seat: &NodeSlots, me: &str) -> String {
    let NodeSlots {
        id,
        host,
        port,
        first,
        last,
    } = seat;
    let flags = if id == me { "myself,master" } else { "master" };
    format!("{id} {host}:{port}@{port} {flags} - 0 0 1 connected {first}-{last}\n")
}

fn info(nodes: usize) -> String {
    let state = if nodes == 0 { "fail" } else { "ok" };
    let slots = if nodes == 0 { 0 } else { SLOTS };
    format!(
        "cluster_state:{state}\r\ncluster_slots_assigned:{slots}\r\ncluster_slots_ok:{slots}\r\ncluster_slots_pfail:0\r\n\
         cluster_slots_fail:0\r\ncluster_known_nodes:{nodes}\r\ncluster_size:{nodes}\r\n"
    )
}

/// Returns the slot of a key: CRC16 (XMODEM) of its hash tag in braces, or of the whole key.
fn slot(key: &[u8]) -> u16 {
    let crc = tag(key).iter().fold(0_u16, |crc, byte| {
        (0..8).fold(crc ^ u16::from(*byte) << 8, |crc, _| {
            // 0x1021 is the polynomial of this CRC.
            if crc & 0x8000 == 0 {
                crc << 1
            } else {
                crc << 1 ^ 0x1021
            }
        })
    });
    crc % 16_384
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_redis() {
        assert_eq!(slot(b"123456789"), 0x31C3);
        assert_eq!(slot(b"foo"), 12_182);
        assert_eq!(slot(b"{user1000}.following"), slot(b"user1000"));
        assert_eq!(slot(b"foo{{bar}}zap"), slot(b"{bar"));
        assert_ne!(slot(b"foo{}{bar}"), slot(b"bar"));
    }

    #[test]
    fn every_slot_belongs_to_one_node() {
        for count in [1, 2, 3, 7, 1_000] {
            let gateway = |n| Gateway {
                id: format!("n{n}"),
                address: format!("10.0.0.1:{}", n + 1),
            };
            let seats = seats((0..count).map(gateway).collect(), "n0", None);
            assert_eq!(seats.first().map(|seat| seat.first), Some(0));
            assert_eq!(seats.last().map(|seat| seat.last), Some(SLOTS - 1));
            assert!(
                seats
                    .windows(2)
                    .all(|pair| pair[0].last + 1 == pair[1].first)
            );
        }
        assert!(seats(Vec::new(), "n0", None).is_empty());
    }

    #[test]
    fn remote_clients_get_an_address_that_they_can_reach() {
        let hosts = |address: &str, local: &str| {
            let gateway = |id: &str| Gateway {
                id: id.to_owned(),
                address: address.to_owned(),
            };
            let seats = seats(
                vec![gateway("me"), gateway("other")],
                "me",
                local.parse().ok(),
            );
            seats
                .into_iter()
                .map(|seat| (seat.host, seat.port))
                .collect::<Vec<_>>()
        };
        let at = |host: &str| (host.to_owned(), 6379_u16);
        let own = at("127.0.0.1");
        assert_eq!(
            hosts("127.0.0.1:6379", "192.0.2.7"),
            [at("192.0.2.7"), own.clone()]
        );
        assert_eq!(hosts("127.0.0.1:6379", "127.0.0.1"), [own.clone(), own]);
        assert_eq!(
            hosts("192.0.2.1:6379", "192.0.2.7"),
            [at("192.0.2.1"), at("192.0.2.1")]
        );
    }
}
