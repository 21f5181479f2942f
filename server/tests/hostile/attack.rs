//! Sends the requests of an attack over many connections, which read their replies or leave them unread.

use std::any::Any;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use ringkeep::Env;
use ringkeep_base::settings::TlsSettings;
use ringkeep_base::versions::VersionRange;
use ringkeep_gateway::command::COMMANDS;
use ringkeep_wire::{Duplex, Hello, Kind, Limits, Outgoing, TcpTransport, Token, Transport};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::node::NodeProcess;
use crate::requests::Port;

/// The kernel of a node takes at least this much input that the node does not read.
const SOCKET_BUFFER_BYTES: usize = 64 << 10;

/// A request: the body of a frame with its kind, or the bytes for another port.
pub(crate) type Message = (Option<Kind>, Bytes);

/// The same requests on each of several connections.
pub(crate) struct Attack {
    pub(crate) port: Port,
    pub(crate) messages: Vec<Message>,
    pub(crate) connections: usize,
    pub(crate) reads: bool,
    /// How long it lasts. A slow machine gets fewer requests, so this cannot make a test fail.
    pub(crate) duration: Duration,
}

impl fmt::Debug for Attack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            port,
            messages,
            connections,
            reads,
            ..
        } = self;
        writeln!(
            f,
            "{port:?}, {connections} connections, reads: {reads}, {} messages:",
            messages.len()
        )?;
        let mut different: Vec<_> = messages.iter().collect();
        different.dedup();
        for (kind, bytes) in different.iter().take(12) {
            writeln!(
                f,
                "{kind:?}, {} bytes: {:?}",
                bytes.len(),
                bytes.slice(..bytes.len().min(100))
            )?;
        }
        Ok(())
    }
}

impl Attack {
    /// Runs the attack, and returns its open connections.
    pub(crate) async fn run(
        &self,
        env: &Env,
        tls: &TlsSettings,
        node: &NodeProcess,
    ) -> Box<dyn Any> {
        let address = node.address(self.port);
        if self.port != Port::Wire {
            let mut streams = Vec::new();
            for _ in 0..self.connections {
                let stream = connect(address, self.port).await;
                if self.exceeds_buffers() {
                    // A FIN would wait behind the unsent requests, so the node could not know that the client has gone.
                    stream.set_zero_linger().unwrap();
                }
                streams.push(stream);
            }
            let sends = join_all(streams.iter_mut().map(|stream| self.send_bytes(stream)));
            let _ended = env.deadline(self.duration).limit(sends).await;
            return Box::new(streams);
        }
        // Its own environment, so that the sockets close when it is dropped.
        let own = Stopping(Env::system(env.handle().clone()).unwrap());
        let transport = TcpTransport::new(&own.0, Limits::default())
            .secured_by(tls)
            .unwrap();
        let mut duplexes = Vec::new();
        for _ in 0..self.connections {
            duplexes.extend(greet(&transport, address).await);
        }
        let sends = join_all(duplexes.iter_mut().map(|duplex| self.send_frames(duplex)));
        let _ended = env.deadline(self.duration).limit(sends).await;
        Box::new((duplexes, own))
    }

    fn exceeds_buffers(&self) -> bool {
        let bytes: usize = self.messages.iter().map(|(_, bytes)| bytes.len()).sum();
        bytes > SOCKET_BUFFER_BYTES
    }

    async fn send_bytes(&self, stream: &mut TcpStream) {
        let (mut input, mut output) = stream.split();
        let sends = async {
            for (_, bytes) in &self.messages {
                if output.write_all(bytes).await.is_err() {
                    break;
                }
            }
        };
        let reads = async {
            let mut buffer = vec![0; 256 << 10];
            while self.reads && input.read(&mut buffer).await.is_ok_and(|read| read > 0) {}
        };
        tokio::join!(sends, reads, std::future::pending::<()>());
    }

    async fn send_frames(&self, duplex: &mut Duplex) {
        let Duplex {
            sender, receiver, ..
        } = duplex;
        let sends = async {
            for ((kind, tail), id) in self.messages.iter().zip(0..) {
                let version = VersionRange::SUPPORTED.most;
                if sender
                    .send(Outgoing {
                        version,
                        kind: kind.unwrap(),
                        id,
                        head: &[],
                        tail,
                    })
                    .is_err()
                {
                    break;
                }
                if tail.len() > 64 << 10 {
                    // Checksums take time, and the attack must be able to end.
                    tokio::task::yield_now().await;
                }
            }
        };
        let reads = async {
            while self.reads
                && receiver
                    .receive(&mut Vec::new())
                    .await
                    .is_ok_and(|more| more)
            {}
        };
        tokio::join!(sends, reads, std::future::pending::<()>());
    }
}

struct Stopping(Env);

impl Drop for Stopping {
    fn drop(&mut self) {
        self.0.stop();
    }
}

async fn connect(address: &str, port: Port) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    if port != Port::Http {
        stream.write_all(b"AUTH reader\r\n").await.unwrap();
        // The reply is an error if the quota is used up.
        while stream.read_u8().await.is_ok_and(|byte| byte != b'\n') {}
    }
    stream
}

async fn greet(transport: &TcpTransport, address: &str) -> Option<Duplex> {
    let mut duplex = transport.dial(address).await.ok()?;
    let mut head = Vec::new();
    Hello {
        token: Some(Token::new("reader").unwrap()),
        ..Hello::client(1)
    }
    .encode(&mut head);
    duplex
        .sender
        .send(Outgoing {
            version: 0,
            kind: Kind::Hello,
            id: 0,
            head: &head,
            tail: &Bytes::new(),
        })
        .ok()?;
    let answer = duplex.receiver.receive_hello().await.ok()??;
    (answer.kind == Kind::Hello).then_some(duplex)
}

/// Runs commands 300 times each, with a further argument of 1 kB. `#` stands for the number of the run.
pub(crate) async fn fill(node: &NodeProcess, commands: [&str; 5]) {
    let mut stream = connect(node.address(Port::Redis), Port::Redis).await;
    let mut replies = String::new();
    let line = |command: &str, number: u32| {
        format!(
            "{} {number:01000}\r\n",
            command.replace('#', &number.to_string())
        )
    };
    let lines: String = commands
        .iter()
        .flat_map(|command| (0..300).map(|number| line(command, number)))
        .collect();
    stream
        .write_all(format!("AUTH admin\r\n{lines}QUIT\r\n").as_bytes())
        .await
        .unwrap();
    stream.read_to_string(&mut replies).await.unwrap();
    assert!(
        !replies.contains("\n-") && replies.ends_with("+OK\r\n"),
        "{replies}"
    );
}

/// Returns the subcommands of each Redis command, from its help.
pub(crate) async fn subcommands(node: &NodeProcess) -> Vec<Vec<String>> {
    let mut all = Vec::new();
    for command in COMMANDS.iter() {
        let mut stream = connect(node.address(Port::Redis), Port::Redis).await;
        let mut help = Vec::new();
        stream
            .write_all(format!("{} HELP\r\nQUIT\r\n", command.name).as_bytes())
            .await
            .unwrap();
        stream.read_to_end(&mut help).await.unwrap();
        let help = String::from_utf8_lossy(&help);
        let words = help
            .lines()
            .skip(2)
            .filter_map(|line| line.strip_prefix('+')?.split(' ').next());
        all.push(
            words
                .filter(|word| !["", "OK"].contains(word))
                .map(str::to_owned)
                .collect(),
        );
    }
    all
}
