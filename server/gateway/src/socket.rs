//! The socket of a client with its buffers. It keeps sending and receiving while commands run, and notices when the
//! client has gone.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use ringkeep::Env;
use ringkeep_base::env::poll_once;
use ringkeep_base::quota::Quota;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::TcpStream;

use super::buffers::{Input, Output, Stream, exchange};

/// How long to wait until the client closes the connection after the last reply. Also how long a read
/// continues after the client has closed its sending side, which looks the same as a client that has gone.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Socket {
    stream: Stream,
    env: Env,
    quota: Arc<Quota>,
    pub(super) input: Input,
    pub(super) output: Output,
    /// Whether the client may send more input.
    pub(super) expects_input: bool,
    /// Whether the connection has failed, so that no reply arrives any more.
    pub(super) is_gone: bool,
}

impl Socket {
    pub(super) fn new(stream: Stream, env: &Env, quota: &Arc<Quota>) -> Self {
        Self {
            stream,
            env: env.clone(),
            quota: Arc::clone(quota),
            input: Input::new(quota),
            output: Output::new(quota),
            expects_input: true,
            is_gone: false,
        }
    }

    /// Moves the charges of the buffers to another quota.
    pub(super) fn charge_to(&mut self, quota: &Arc<Quota>) {
        self.input.charge_to(quota);
        self.output.charge_to(quota);
        self.quota = Arc::clone(quota);
    }

    /// Returns when at most `unsent_max` bytes of the output remain, when input has arrived if it `reads`, or when the
    /// connection fails. Without any output, it waits only for the other two.
    pub(super) async fn transfer(&mut self, unsent_max: usize, reads: bool) {
        if !reads && self.output.is_empty() && !self.is_gone {
            // No read or write would notice a reset.
            let _failed = self.tcp().ready(Interest::ERROR).await;
            return self.fail();
        }
        let input = &mut self.input;
        let output = &mut self.output;
        match exchange(&mut self.stream, input, output, unsent_max, reads).await {
            Ok(Some(0)) => self.expects_input = false,
            Ok(_) => {}
            Err(_) => self.fail(),
        }
    }

    /// Sends as much as the stream accepts without waiting. That also shows whether the client has gone.
    pub(super) async fn send_now(&mut self) {
        let send = poll_fn(|context| self.output.poll_send(&mut self.stream, context, 0));
        let sent = poll_once(pin!(send)).await;
        if let Some(Err(_)) = sent {
            self.fail();
        }
    }

    /// Reads what has arrived, without waiting or sending. The next transfer meets an end or an error again.
    pub(super) async fn receive_now(&mut self) {
        let read = tokio::task::unconstrained(self.stream.read_buf(&mut self.input.bytes));
        let _received = poll_once(pin!(read)).await;
    }

    /// Transfers bytes until some work ends, because it may need the memory that sending frees. Work that only reads
    /// is given up when the client has gone.
    pub(super) async fn transfer_during<T>(
        &mut self,
        mut work: impl Future<Output = T> + Unpin,
        writes: bool,
    ) -> Option<T> {
        while writes || !self.is_gone {
            tokio::select! {
                biased;
                ended = &mut work => return Some(ended),
                () = self.transfer_or_give_up(writes) => {}
            }
        }
        None
    }

    /// Transfers once. If the work only reads and the client has closed its sending side, the client counts as gone
    /// once a transfer takes longer than `LINGER_TIMEOUT`.
    async fn transfer_or_give_up(&mut self, writes: bool) {
        if writes || self.expects_input {
            let reads = self.expects_input && self.input.has_space();
            return self.transfer(0, reads).await;
        }
        let deadline = self.env.deadline(LINGER_TIMEOUT);
        if deadline.limit(self.transfer(0, false)).await.is_err() {
            self.fail();
        }
    }

    fn tcp(&self) -> &TcpStream {
        match &self.stream {
            Stream::Left(plain) => plain,
            Stream::Right(secured) => secured.get_ref().0.as_ref(),
        }
    }

    fn fail(&mut self) {
        self.is_gone = true;
        self.expects_input = false;
        self.output = Output::new(&self.quota);
    }

    /// Sends the remaining output, and closes the sending side. Discards input meanwhile, because the client may read
    /// only after it has sent everything.
    pub(super) async fn shut_down(&mut self) {
        while !self.output.is_empty() {
            self.input.bytes.clear();
            self.transfer(0, self.expects_input).await;
        }
        if self.stream.shutdown().await.is_err() {
            self.expects_input = false;
        }
    }

    /// Discards input until the client closes the connection. Otherwise the kernel resets it, and the client loses its
    /// last replies.
    pub(super) async fn linger(&mut self) {
        let deadline = self.env.deadline(LINGER_TIMEOUT);
        let discard = async {
            while self.expects_input {
                self.input.bytes.clear();
                let received = self.stream.read_buf(&mut self.input.bytes).await;
                self.expects_input = received.is_ok_and(|bytes| bytes > 0);
            }
        };
        let _closed_in_time = deadline.limit(discard).await;
    }
}
