//! Nodes with a web server, and a raw HTTP client that can also send invalid requests.

use std::time::Duration;

use ringkeep::{Env, Node, Settings};
use ringkeep_admin::{self as admin, Page};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A node with its web server.
pub(crate) struct Served {
    pub(crate) node: Node,
    pub(crate) page: Page,
}

/// An HTTP response.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Answer {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

pub(crate) fn settings() -> Settings {
    Settings {
        admin: Some("127.0.0.1:0".to_owned()),
        ..Settings::default()
    }
}

impl Served {
    pub(crate) async fn open(settings: Settings) -> Self {
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        let (node, page) = admin::open(settings, env).await.unwrap();
        Self {
            node,
            page: page.unwrap(),
        }
    }

    /// Starts a healthy cluster of `size` members that all know each other.
    pub(crate) async fn ring(size: usize) -> Vec<Self> {
        let listen = Some("127.0.0.1:0".to_owned());
        // A busy machine can stand still for seconds.
        let mut own = Settings {
            listen,
            timeout_ms: 60_000,
            ..settings()
        };
        own.timeouts.peer_ms = 20_000;
        own.tuning.gossip_interval_ms = 50;
        let mut members = vec![
            Self::open(Settings {
                create: true,
                ..own.clone()
            })
            .await,
        ];
        let seeds = vec![members[0].node.address().unwrap().to_owned()];
        while members.len() < size {
            let member = Self::open(Settings {
                seeds: seeds.clone(),
                ..own.clone()
            })
            .await;
            member
                .node
                .ready(Some(Duration::from_secs(120)))
                .await
                .unwrap();
            members.push(member);
        }
        loop {
            let status = members[0].node.status().await.unwrap();
            if status.health == "healthy"
                && status.members.len() == size
                && status.partitions_moving == 0
            {
                return members;
            }
            members[0].node.env().sleep(Duration::from_millis(20)).await;
        }
    }

    /// Sends raw bytes and reads until the server closes the connection.
    pub(crate) async fn send(&self, bytes: &[u8]) -> Answer {
        let mut stream = TcpStream::connect(self.page.address()).await.unwrap();
        // The server may reject a request before it has read all of it.
        let _sent = stream.write_all(bytes).await;
        let mut heard = Vec::new();
        let _ended = stream.read_to_end(&mut heard).await;
        let heard = String::from_utf8(heard).unwrap();
        let (head, body) = heard
            .split_once("\r\n\r\n")
            .unwrap_or_else(|| panic!("no answer: {heard:?}"));
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        Answer {
            status,
            head: head.to_ascii_lowercase(),
            body: body.to_owned(),
        }
    }

    pub(crate) async fn ask(&self, method: &str, path: &str, headers: &str, body: &str) -> Answer {
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nconnection: close\r\ncontent-length: {length}\r\n{headers}\r\n{body}"
        );
        self.send(request.as_bytes()).await
    }

    pub(crate) async fn get(&self, path: &str) -> Answer {
        self.ask(
            "GET",
            path,
            &format!("host: {}\r\n", self.page.address()),
            "",
        )
        .await
    }

    pub(crate) async fn post(&self, path: &str, body: &str) -> Answer {
        let headers = format!(
            "host: {}\r\ncontent-type: application/json\r\n",
            self.page.address()
        );
        self.ask("POST", path, &headers, body).await
    }
}
