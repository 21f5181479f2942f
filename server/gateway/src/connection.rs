//! Runs the commands of one client. Pipelined commands on a strong bucket travel together, as a batch. Any other
//! command is started in order and polled once on this task, so that local commands complete without a context
//! switch. A pending command runs concurrently with later ones, unless they share a key and one of them writes.
//! Replies are sent in the order of the commands and batched into few writes.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use ringkeep::{Env, Kind};
use ringkeep_base::account::{Charge, ITEM_BYTES, REQUEST_BYTES, REQUEST_WORK, Scope};
use ringkeep_base::env::{Deadline, poll_once};
use ringkeep_commands::Call;
use ringkeep_store::Delivery;
use ringkeep_wire::{ConnectionPermit, VALUE_BYTES_MAX};
use smallvec::SmallVec;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_util::sync::CancellationToken;

use super::buffers::{INPUT_BYTES, Input, OUTPUT_BYTES, Output, Stream, exchange};
use super::channels::Subscriptions;
use super::command::{self, Alone, Command, Keys, Run, Running, call_of};
use super::keyspace::Keyspace;
use super::reply::Reply;
use super::request::{Malformed, Parser, Request, RequestLimits};
use super::session::Session;
use super::transaction::Transaction;
use super::{blocking, keys, scripts};

/// Maximum number of concurrent commands. Enough to use a round trip to another node, few enough to compare
/// their keys.
const IN_FLIGHT_MAX: usize = 64;
/// Number of commands after which other clients get a turn. Smaller than the budget of a Tokio task, after which
/// operations of the store would do the same one by one.
const COMMANDS_PER_TURN: u64 = 100;
/// Maximum number of commands in a batch.
const BATCH_CALLS_MAX: usize = 256;
/// A batch ends once it exceeds this size.
const BATCH_BYTES: usize = 256 << 10;
/// Maximum number of keys to compare. A command with more counts as touching all keys.
const KEYS_COMPARED_MAX: usize = 16;
/// Minimum read rate of a client in bytes per second while its account is more than half full.
const TAKEN_PER_SECOND_MIN: u64 = 1 << 20;
/// Interval for checking whether the account has room again.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long to wait until the client closes the connection after the last reply. Also how long a read
/// continues after the client has closed its sending side, which looks the same as a client that has gone.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval for checking the token of a client that waits for a key.
const TOKEN_INTERVAL: Duration = Duration::from_secs(1);
/// How long a client may stop reading while the last replies are sent.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// The keys that a running command uses.
struct Touched {
    /// `None`: possibly all keys.
    keys: Option<SmallVec<[Bytes; 2]>>,
    writes: bool,
    /// For the request.
    _charge: Charge,
}

impl Touched {
    /// In a colocated bucket, all commands keep their order, as in Redis.
    fn by(command: &Command, request: &Request, colocated: bool, charge: Charge) -> Self {
        let few = !colocated && command.names_its_keys() && request.len() <= KEYS_COMPARED_MAX;
        let keys = few.then(|| command.keys_of(request).cloned().collect());
        Self {
            keys,
            writes: command.writes,
            _charge: charge,
        }
    }

    /// Whether the commands must run one after the other.
    fn meets(&self, other: &Self) -> bool {
        if !self.writes && !other.writes {
            return false;
        }
        match (&self.keys, &other.keys) {
            (Some(mine), Some(theirs)) => mine.iter().any(|key| theirs.contains(key)),
            _ => true,
        }
    }
}

/// Input that is parsed, but not answered yet.
enum Queued {
    /// The command has run in a batch.
    Reply(Reply),
    Request(Request),
    Malformed(Malformed),
}

/// Why a connection stops to serve commands.
enum Stop {
    /// The client has authenticated, or ended its authentication.
    OtherAccount,
    /// The last replies remain to be sent.
    Part,
    /// The connection closes at once.
    Close,
}

pub(super) struct Connection {
    stream: Stream,
    permit: ConnectionPermit,
    session: Session,
    keyspace: Keyspace,
    parser: Parser,
    input: Input,
    output: Output,
    /// Approximate size of recent large replies. It limits the number of concurrent commands, so that their
    /// replies fit into memory.
    largest: usize,
    /// Whether the client may send more input.
    says_more: bool,
    /// Whether the connection has failed.
    gone: bool,
    under_way: FuturesOrdered<Running>,
    touched: VecDeque<Touched>,
    /// The rest of a batch, which comes before further input.
    queue: VecDeque<Queued>,
    queue_charge: Option<Charge>,
}

impl Connection {
    pub(super) fn new(
        stream: Stream,
        session: Session,
        keyspace: Keyspace,
        permit: ConnectionPermit,
    ) -> Self {
        Self {
            input: Input::new(session.account()),
            output: Output::new(session.account()),
            largest: VALUE_BYTES_MAX,
            says_more: true,
            gone: false,
            stream,
            permit,
            session,
            keyspace,
            parser: Parser::default(),
            under_way: FuturesOrdered::new(),
            touched: VecDeque::new(),
            queue: VecDeque::new(),
            queue_charge: None,
        }
    }

    /// Serves the client until it disconnects, or until the gateway closes and all received commands are
    /// answered.
    pub(super) async fn run(mut self, env: &Env, closing: CancellationToken) {
        loop {
            let account = Arc::clone(self.session.account());
            self.input.charge_to(&account);
            self.output.charge_to(&account);
            self.keyspace.account = Arc::clone(&account);
            match Scope::new(account).run(self.serve(env, &closing)).await {
                Stop::OtherAccount => {}
                Stop::Part => return self.part(env, &closing).await,
                Stop::Close => return,
            }
        }
    }

    /// Runs commands for as long as they are charged to the same account.
    async fn serve(&mut self, env: &Env, closing: &CancellationToken) -> Stop {
        let known = self.session.is_known();
        let wait_max = self.session.shared.room_wait_max;
        if known && !self.permit.known() {
            // Another connection got the slot a moment ago.
            return Stop::Close;
        }
        let patience = env.deadline(self.session.shared.handshake);
        let mut reads_by = env.deadline(wait_max);
        let mut room_by: Option<Deadline> = None;
        loop {
            let waits = self.begin_all().await;
            if self.has_other_account() && !self.session.ends {
                return Stop::OtherAccount;
            }
            if self.session.ends || !self.says_more && !waits {
                // A client that has closed its sending side can still receive replies.
                self.settle().await;
                return Stop::Part;
            }
            let reads = self.make_space(waits);
            // With full output, the connection waits for the client. Otherwise it waits for the account.
            let lacks_room = !self.output.is_full() && (waits || !reads);
            if !lacks_room {
                room_by = None;
            } else if room_by.is_none() {
                room_by = Some(env.deadline(wait_max));
            }
            if room_by.is_some_and(Deadline::passed) {
                self.settle().await;
                self.say(&Reply::from(self.keyspace.account.refusal()));
                return Stop::Part;
            }
            let unsent_max = if self.output.is_full() {
                OUTPUT_BYTES / 2
            } else {
                0
            };
            tokio::select! {
                biased;
                _late = patience.limit(std::future::pending::<()>()), if !known => {
                    self.say(&Reply::error("the client sent no token in time"));
                    return Stop::Part;
                }
                // Another connection needs the slot.
                () = self.permit.evicted(), if !known => return Stop::Close,
                Some(reply) = self.under_way.next() => self.answer(&reply),
                moved = exchange(&mut self.stream, &mut self.input, &mut self.output, unsent_max, reads) => self.note(&moved),
                delivery = self.session.subscriptions.next(), if !self.output.is_full() => self.deliver(delivery),
                _late = reads_by.limit(std::future::pending::<()>()), if self.output.is_full() => {
                    if self.reads_too_slowly(wait_max) {
                        // The client would not read an error message either. Started writes are completed.
                        self.fail();
                        self.settle().await;
                        return Stop::Close;
                    }
                    reads_by = env.deadline(wait_max);
                }
                () = env.sleep(POLL_INTERVAL), if lacks_room => {}
                () = closing.cancelled(), if !waits && self.under_way.is_empty() && self.output.is_empty() => return Stop::Close,
            }
            if !self.output.is_full() && reads_by.passed() {
                reads_by = env.deadline(wait_max);
            }
        }
    }

    /// Writes a message, and further ones that have arrived. If some were lost, it closes the connection, as Redis does.
    fn deliver(&mut self, first: ringkeep::Result<Delivery>) {
        let refusal = command::find(b"subscribe").and_then(|command| self.session.refusal(command));
        let mut next = match first {
            Ok(first) => Some(first),
            Err(error) => return self.end_with(&Reply::from(error)),
        };
        if let Some(refusal) = refusal {
            return self.end_with(&refusal);
        }
        while let Some(delivery) = next.take() {
            if let Some(parts) = self.session.subscriptions.parts(delivery)
                && !self.gone
            {
                self.output.push_message(&parts, self.session.version);
            }
            if !self.output.is_full() && !self.keyspace.account.is_turn_over() {
                next = self.session.subscriptions.buffered();
            }
        }
    }

    fn end_with(&mut self, reply: &Reply) {
        self.session.ends = true;
        self.say(reply);
    }

    fn has_other_account(&self) -> bool {
        !Arc::ptr_eq(self.session.account(), &self.keyspace.account)
    }

    /// Whether this connection keeps memory from the other connections of its account.
    fn reads_too_slowly(&mut self, within: Duration) -> bool {
        let taken = std::mem::take(&mut self.output.taken);
        let account = &self.keyspace.account;
        let least = TAKEN_PER_SECOND_MIN.saturating_mul(within.as_secs().max(1));
        (taken as u64) < least && account.held() > account.bytes_max() / 2
    }

    /// Handles the result of an exchange.
    fn note(&mut self, moved: &io::Result<Option<usize>>) {
        match moved {
            Ok(Some(0)) => self.says_more = false,
            Ok(read) => self.keyspace.account.work(read.unwrap_or(0)),
            Err(_) => self.fail(),
        }
    }

    /// Notes that the client has gone. Complete commands still run, except those that have no effect besides
    /// their reply.
    fn fail(&mut self) {
        self.gone = true;
        self.says_more = false;
        self.output = Output::new(&self.keyspace.account);
        self.session.ends |= !self.keyspace.account.principal().writes;
        if self.touched.iter().all(|touched| !touched.writes) {
            self.under_way = FuturesOrdered::new();
            self.touched = VecDeque::new();
        }
    }

    /// Sends the last replies. Gives up on clients that stop reading, and on unauthenticated ones after the
    /// handshake timeout.
    async fn part(mut self, env: &Env, closing: &CancellationToken) {
        let known = self.session.is_known();
        // Further input is discarded.
        self.input = Input::new(&self.keyspace.account);
        self.parser = Parser::default();
        self.session.transaction = Transaction::default();
        self.session.subscriptions = Subscriptions::default();
        loop {
            let waiting = self.output.len();
            let patience = env.deadline(if known {
                FLUSH_TIMEOUT
            } else {
                self.session.shared.handshake
            });
            if patience.limit(self.last_words()).await.is_ok() {
                break;
            }
            if !known || self.output.len() == waiting {
                return;
            }
        }
        // Read the remaining input before closing. Otherwise the kernel resets the connection and the client
        // loses its last replies.
        let unread = async {
            while self.says_more {
                self.input.bytes.clear();
                self.says_more = self
                    .stream
                    .read_buf(&mut self.input.bytes)
                    .await
                    .is_ok_and(|read| read > 0);
            }
        };
        let _closed = closing
            .run_until_cancelled(env.deadline(LINGER_TIMEOUT).limit(unread))
            .await;
    }

    /// Sends the remaining replies. Discards input meanwhile, because the client may read only after it has
    /// sent everything.
    async fn last_words(&mut self) {
        while !self.output.is_empty() {
            self.input.bytes.clear();
            let Self {
                stream,
                input,
                output,
                ..
            } = self;
            let moved = exchange(stream, input, output, 0, self.says_more).await;
            self.note(&moved);
        }
        self.says_more &= self.stream.shutdown().await.is_ok();
    }

    /// Starts all complete commands. Returns whether some must wait until the client has read replies, or until
    /// its account has room.
    async fn begin_all(&mut self) -> bool {
        let mut commands = 0_u64;
        let account = Arc::clone(&self.keyspace.account);
        let known = self.session.is_known();
        self.parser.limit(if known {
            RequestLimits::of(&account)
        } else {
            RequestLimits::STRANGER
        });
        let waits = loop {
            if self.output.is_full() || account.is_turn_over() {
                // Sending also shows whether the client has gone.
                let Self { stream, output, .. } = self;
                let send = poll_fn(|context| output.poll_send(stream, context, 0));
                if let Some(Err(_)) = poll_once(std::pin::pin!(send)).await {
                    self.fail();
                }
                // A running command may be ahead in the queue for the turn, so keep polling these.
                let mut turn = std::pin::pin!(account.turn());
                loop {
                    tokio::select! {
                        biased;
                        () = &mut turn => break,
                        Some(reply) = self.under_way.next() => self.answer(&reply),
                    }
                }
            }
            if self.session.ends || self.has_other_account() {
                break false;
            }
            let is_overdrawn =
                self.queue.is_empty() && account.is_overdrawn() && !self.input.bytes.is_empty();
            if self.output.is_full() || is_overdrawn {
                break true;
            }
            match self.queue.pop_front() {
                Some(Queued::Request(request)) => self.begin(request).await,
                Some(Queued::Reply(reply)) => {
                    self.settle().await;
                    self.say(&reply);
                }
                Some(Queued::Malformed(malformed)) => {
                    self.settle().await;
                    self.say(&Reply::error(malformed.to_string()));
                    self.session.ends = true;
                }
                None if self.fill_queue().await => continue,
                None => break false,
            }
            commands += 1;
            if commands.is_multiple_of(COMMANDS_PER_TURN) {
                // Local commands never yield, and a client may have sent millions of them.
                tokio::task::yield_now().await;
            }
        };
        self.session
            .shared
            .commands
            .fetch_add(commands, Ordering::Relaxed);
        waits
    }

    /// Parses the next requests. Runs those that can travel together, and queues their replies. Returns whether
    /// there was a complete request.
    async fn fill_queue(&mut self) -> bool {
        let mut calls = Vec::new();
        let mut bytes = 0;
        let mut is_strong = None;
        self.queue_charge = None;
        // An idle connection keeps little memory.
        let capacity = if self.input.bytes.is_empty() {
            16
        } else {
            BATCH_CALLS_MAX + 1
        };
        self.queue.shrink_to(capacity);
        let last = loop {
            let parsed = self.parser.argument_count();
            let request = match self.parser.next(&mut self.input.bytes) {
                Ok(Some(request)) => request,
                Ok(None) => {
                    // Parsing takes time, even if the request never ends.
                    self.keyspace
                        .account
                        .work((self.parser.argument_count() - parsed) * ITEM_BYTES);
                    break None;
                }
                Err(malformed) => break Some(Queued::Malformed(malformed)),
            };
            bytes += charged_bytes(&request);
            let has_company = !calls.is_empty() || !self.input.bytes.is_empty();
            let batchable = if has_company {
                self.batchable(&request, &mut is_strong)
            } else {
                None
            };
            match batchable {
                Some(Run::Keys(command)) => calls.push(call_of(command, request)),
                Some(Run::Extension(command)) => {
                    let key = command::argument(&request, 1);
                    let arguments = request.get(1..).unwrap_or_default();
                    calls.push(command.call(key, arguments, self.session.has_resp3(), None));
                }
                _ => break Some(Queued::Request(request)),
            }
            if calls.len() == BATCH_CALLS_MAX || bytes > BATCH_BYTES {
                break None;
            }
        };
        if !calls.is_empty() {
            // The requests take the place of the input from which they were copied.
            let charge = self.queue_charge.insert(self.keyspace.account.input());
            charge.force(REQUEST_BYTES + bytes + calls.len() * REQUEST_BYTES / 8);
            charge.account().work(calls.len() * REQUEST_WORK + bytes);
            self.run_batch(calls).await;
        }
        if let Some(last) = last {
            self.queue.push_back(last);
        }
        !self.queue.is_empty() || !self.input.bytes.is_empty() && self.queue_charge.is_some()
    }

    /// The command of a request, if it can be part of a batch. `is_strong` remembers the kind of the bucket.
    fn batchable(&mut self, request: &Request, is_strong: &mut Option<bool>) -> Option<Run> {
        let command = command::find(request.first()?)?;
        if !command.takes(request.len()) || !matches!(command.run, Run::Keys(_) | Run::Extension(_))
        {
            return None;
        }
        let has_one_key =
            command.keys == Keys::First || command.keys == Keys::All && request.len() == 2;
        let is_plain = has_one_key
            && command.names_its_keys()
            && !self.gone
            && !self.session.transaction.has_begun();
        if !is_plain {
            return None;
        }
        let is_strong = *is_strong.get_or_insert_with(|| {
            let rules = self.keyspace.known_rules();
            rules.is_some_and(|rules| rules.kind == Kind::Strong)
        });
        (is_strong && self.session.allows(command)).then_some(command.run)
    }

    /// Runs commands together. Queues their replies, and the commands that must run by themselves.
    async fn run_batch(&mut self, calls: Vec<Call>) {
        self.settle().await;
        let keyspace = self.keyspace.clone();
        let writes = calls.iter().any(Call::writes);
        let results = {
            let mut running = std::pin::pin!(keyspace.run_together(&calls));
            loop {
                if self.gone && !writes {
                    return;
                }
                // The batch may need the memory that sending frees.
                let reads = self.says_more && self.input.has_space();
                tokio::select! {
                    biased;
                    results = &mut running => break results,
                    moved = exchange(&mut self.stream, &mut self.input, &mut self.output, 0, reads) => self.note(&moved),
                    () = keyspace.env().sleep(LINGER_TIMEOUT), if !writes && !self.says_more => self.fail(),
                }
            }
        };
        self.queue.reserve(calls.len());
        for (call, result) in calls.into_iter().zip(results) {
            let queued = match result {
                Some(Ok((reply, _))) => Queued::Reply(reply),
                Some(Err(error)) => Queued::Reply(Reply::from(error)),
                None => Queued::Request(request_of(call)),
            };
            self.queue.push_back(queued);
        }
    }

    async fn begin(&mut self, request: Request) {
        // The request takes the place of the input from which it was copied.
        let bytes = charged_bytes(&request);
        let mut charge = self.keyspace.account.input();
        charge.force(REQUEST_BYTES + bytes);
        charge.account().work(REQUEST_WORK + bytes);
        let command = match self.session.find(&request) {
            Ok(command) => command,
            Err(refusal) => {
                self.settle().await;
                return self.say(&refusal);
            }
        };
        if let Some(queued) = self.session.transaction.queue(command, &request) {
            self.settle().await;
            return self.say(&queued);
        }
        if self.gone && !command.has_effect() {
            return;
        }
        match command.run {
            // These may change the session, which affects all later replies.
            Run::Now(run) => {
                self.settle().await;
                let before = self.session.database;
                let reply = run(&mut self.session, &request);
                if self.session.database != before {
                    self.keyspace = self.keyspace.database(self.session.database);
                }
                return self.say(&reply);
            }
            Run::Alone(run) | Run::Subscription(run) => {
                return self.run_alone(command, run, &request).await;
            }
            Run::Script => return self.run_alone(command, scripts::eval, &request).await,
            Run::Extension(_) if command.name == "copy" => {
                return self.run_alone(command, keys::copy, &request).await;
            }
            Run::Extension(extension) if extension.blocks() => {
                return Box::pin(self.block(command, extension, &request)).await;
            }
            Run::Store(_) | Run::Keys(_) | Run::Extension(_) => {}
        }
        if request.len() > 2 && command.keys == Keys::All && !command.writes {
            // The reply may be large, so do not buffer it beside others.
            self.settle().await;
        }
        let colocated = self
            .keyspace
            .known_rules()
            .is_none_or(|rules| rules.colocated);
        let touched = Touched::by(command, &request, colocated, charge);
        self.wait_for_room(&touched).await;
        if self.gone && !command.writes {
            return;
        }
        let mut running = match command.run {
            Run::Keys(command) => keys::start(&self.keyspace, call_of(command, request)),
            Run::Store(run) => run(&self.keyspace, &request),
            Run::Extension(command) => {
                keys::start_extension(&self.keyspace, command, request, self.session.has_resp3())
            }
            _ => return,
        };
        match poll_once(Pin::new(&mut running)).await {
            Some(reply) if self.under_way.is_empty() => return self.say(&reply),
            Some(reply) => self.under_way.push_back(Running::ended(reply)),
            None => self.under_way.push_back(running),
        }
        self.touched.push_back(touched);
    }

    /// Runs a command that uses the session, after all earlier ones.
    async fn run_alone(&mut self, command: &Command, run: Alone, request: &Request) {
        self.settle().await;
        match run(&mut self.session, &self.keyspace, request).await {
            Reply::Array(confirmations)
                if matches!(command.run, Run::Subscription(_)) && !self.gone =>
            {
                for confirmation in confirmations {
                    if let Reply::Array(parts) = confirmation {
                        self.output.push_message(&parts, self.session.version);
                    }
                }
            }
            reply => self.say(&reply),
        }
    }

    /// Runs a command that may wait for a key. If the client leaves, loses its token or the gateway closes meanwhile,
    /// the connection ends without a reply.
    async fn block(
        &mut self,
        command: &Command,
        extension: &ringkeep_redis::Command,
        request: &Request,
    ) {
        self.settle().await;
        if self.gone {
            return;
        }
        let keyspace = self.keyspace.clone();
        let closing = self.session.shared.closing.clone();
        let ends = closing.child_token();
        let resp3 = self.session.has_resp3();
        let mut running =
            std::pin::pin!(blocking::run(&keyspace, extension, request, resp3, &ends));
        let ended = loop {
            if !self.says_more || !self.session.allows(command) {
                ends.cancel();
            }
            let reads = self.make_space(true);
            tokio::select! {
                biased;
                moved = exchange(&mut self.stream, &mut self.input, &mut self.output, 0, reads) => self.note(&moved),
                ended = &mut running => break ended,
                delivery = self.session.subscriptions.next(), if !self.output.is_full() && !self.session.ends => self.deliver(delivery),
                () = keyspace.env().sleep(TOKEN_INTERVAL) => {}
            }
        };
        match ended.unwrap_or_else(|error| Some(error.into())) {
            Some(reply) => self.say(&reply),
            None => self.session.ends = true,
        }
    }

    /// Waits until a command can run concurrently with the ones that are already running.
    async fn wait_for_room(&mut self, touched: &Touched) {
        while !self.under_way.is_empty() {
            let in_flight_max =
                (self.keyspace.reply_bytes_max() / self.largest).clamp(1, IN_FLIGHT_MAX);
            let has_room = self.under_way.len() < in_flight_max;
            if has_room && !self.touched.iter().any(|other| touched.meets(other)) {
                return;
            }
            self.next_reply().await;
        }
    }

    /// Waits for the replies of all running commands.
    async fn settle(&mut self) {
        while !self.under_way.is_empty() {
            self.next_reply().await;
        }
    }

    /// Waits for the next reply or the socket. A running command may need the memory that sending frees.
    async fn next_reply(&mut self) {
        let reads = self.says_more && self.input.has_space();
        let is_read = self.touched.front().is_some_and(|first| !first.writes);
        tokio::select! {
            biased;
            Some(reply) = self.under_way.next() => self.answer(&reply),
            moved = exchange(&mut self.stream, &mut self.input, &mut self.output, 0, reads) => self.note(&moved),
            () = self.keyspace.env().sleep(LINGER_TIMEOUT), if is_read && !self.says_more => self.fail(),
        }
    }

    /// Writes the reply of the oldest running command.
    fn answer(&mut self, reply: &Reply) {
        self.touched.pop_front();
        self.largest = reply.byte_len().max(self.largest / 2).max(1);
        self.say(reply);
    }

    fn say(&mut self, reply: &Reply) {
        if self.gone {
            self.fail();
        } else {
            self.output.push(reply, self.session.version);
        }
    }

    /// Makes space for more input. Returns whether to read now: not if commands are waiting and enough input is
    /// buffered, or if the account has no room.
    fn make_space(&mut self, waits: bool) -> bool {
        let known = self.session.is_known();
        let most = if known {
            RequestLimits::of(&self.keyspace.account).bytes
        } else {
            INPUT_BYTES
        };
        if !self.says_more || waits && self.input.bytes.len() >= most {
            return false;
        }
        self.input.make_space(
            self.parser.missing(&self.input.bytes),
            self.parser.byte_len(),
        )
    }
}

fn charged_bytes(request: &Request) -> usize {
    request
        .iter()
        .map(|argument| ITEM_BYTES + argument.len())
        .sum()
}

/// Turns a call back into a request, so that it can run outside its batch.
fn request_of(call: Call) -> Request {
    if let Some(request) = ringkeep_redis::unwrap_call(&call) {
        return request.into();
    }
    let name = Bytes::from_static(call.command.spec().name.as_bytes());
    [name].into_iter().chain(call.arguments).collect()
}
