//! Runs the commands of one client, one batch after the other. A batch is what the client has sent so far, up to the
//! first command that must run alone. Replies are sent in the order of the commands, and share few writes. Commands
//! run on the task of the connection, so that local ones need no context switch.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::future::{Ready, pending, ready};
use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::Either;
use futures_util::stream::FuturesOrdered;

use ringkeep::{Env, Result};
use ringkeep_base::env::{BoxFuture, Deadline, poll_once};
use ringkeep_base::quota::Charge;
use ringkeep_commands::Call;
use ringkeep_store::{Delivery, Replied};
use ringkeep_wire::{ConnectionPermit, VALUE_BYTES_MAX};
use tokio_util::sync::CancellationToken;

use super::batch::{Batch, IN_FLIGHT_MAX};
use super::buffers::{INPUT_BYTES, Input, OUTPUT_BYTES, Stream};
use super::channels::Subscriptions;
use super::command::{self, Command, Run};
use super::keyspace::Keyspace;
use super::outage::{self, Outage, is_outage};
use super::reply::Reply;
use super::request::{Malformed, Parser, Request, RequestLimits};
use super::session::Session;
use super::socket::Socket;
use super::transaction::Transaction;
use super::{blocking, keys, scripts};

/// Number of commands after which other clients get a turn. Smaller than the budget of a Tokio task, after which
/// operations of the store would do the same one by one.
const COMMANDS_PER_TURN: u32 = 100;
/// The same in time, for commands on large values.
const TURN: Duration = Duration::from_millis(5);
/// Two replies above this size may not fit into the first room of a shared transaction.
const UNSHARED_REPLY_BYTES: usize = 256 << 10;
/// Minimum read rate of a client in bytes per second while memory is scarce.
const TAKEN_PER_SECOND_MIN: u64 = 1 << 20;
/// Interval for checking whether the quota has room again.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Interval for checking the token of a client that waits for a key.
const TOKEN_INTERVAL: Duration = Duration::from_secs(1);
/// How long a client may stop reading while the last replies are sent.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// How a connection ends.
enum End {
    /// The last replies remain to be sent.
    AfterReplies,
    /// The connection closes at once.
    Now,
}

/// The cause of a wait.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    /// All complete requests are answered.
    Input,
    /// The next commands need room in the output, or in the quota.
    Room,
}

/// The time limits of a connection that waits.
struct Deadlines {
    /// A client that needs a token must have sent it by then.
    login: Deadline,
    /// The next check of the client's read rate.
    read_rate: Deadline,
    /// The quota must have room by then. `None` while it has some.
    room: Option<Deadline>,
}

impl Deadlines {
    fn start(env: &Env, session: &Session) -> Self {
        Self {
            login: env.deadline(session.shared.handshake),
            read_rate: env.deadline(session.shared.room_wait_max),
            room: None,
        }
    }
}

/// The calls of a batch that have started, but are not answered yet. The oldest comes first.
#[derive(Default)]
struct InFlight<'a> {
    calls: VecDeque<&'a Call>,
    /// The token of each call that has started behind another. See `Keyspace::behind`.
    tokens: VecDeque<Option<CancellationToken>>,
    results: FuturesOrdered<Started<'a>>,
}

/// A call that still runs, or one that has ended before an earlier call.
type Started<'a> = Either<BoxFuture<'a, Result<Reply>>, Ready<Result<Reply>>>;

impl<'a> InFlight<'a> {
    fn push(&mut self, call: &'a Call, token: Option<CancellationToken>, started: Started<'a>) {
        self.tokens.push_back(token);
        self.calls.push_back(call);
        self.results.push_back(started);
    }

    fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }
}

pub(super) struct Connection {
    env: Env,
    socket: Socket,
    permit: ConnectionPermit,
    session: Session,
    keyspace: Keyspace,
    parser: Parser,
    deadlines: Deadlines,
    /// Approximate size of recent large replies. It limits the calls in flight, so that their replies fit into memory.
    recent_reply_bytes: usize,
    /// Number of commands since the task has last waited.
    commands_in_turn: u32,
    /// `None` until a command of this turn has run by itself.
    turn_end: Option<Deadline>,
    outage: Outage,
}

impl Connection {
    pub(super) fn new(
        env: Env,
        stream: Stream,
        session: Session,
        keyspace: Keyspace,
        permit: ConnectionPermit,
    ) -> Self {
        Self {
            socket: Socket::new(stream, &env, session.quota()),
            deadlines: Deadlines::start(&env, &session),
            outage: Outage::new(&env, &keyspace.unanswered),
            env,
            permit,
            session,
            keyspace,
            parser: Parser::default(),
            recent_reply_bytes: VALUE_BYTES_MAX,
            commands_in_turn: 0,
            turn_end: None,
        }
    }

    /// Serves the client until it disconnects, or until the gateway closes and all received commands are
    /// answered.
    pub(super) async fn run(mut self) {
        loop {
            let quota = Arc::clone(self.session.quota());
            self.socket.charge_to(&quota);
            self.keyspace.quota = quota;
            match self.serve().await {
                Ok(()) => {}
                Err(End::AfterReplies) => return self.close().await,
                Err(End::Now) => return,
            }
        }
    }

    /// Runs batches until the client gets another quota: it has authenticated, or ended its authentication.
    async fn serve(&mut self) -> Result<(), End> {
        if self.session.is_known() && !self.permit.finish_handshake() {
            // Another connection got the slot a moment ago.
            return Err(End::Now);
        }
        self.deadlines = Deadlines::start(&self.env, &self.session);
        loop {
            let has_other_quota = !Arc::ptr_eq(self.session.quota(), &self.keyspace.quota);
            if has_other_quota && !self.session.ends {
                return Ok(());
            }
            self.wait_for_turn().await?;
            if self.keyspace.quota.is_overdrawn() && !self.socket.input.bytes.is_empty() {
                self.wait(Need::Room).await?;
                continue;
            }
            self.keyspace.principal = self.session.access.principal;
            let batch = self.read_batch();
            if batch.is_empty() {
                if !self.continues_refused_pipeline().await {
                    self.wait(Need::Input).await?;
                }
                continue;
            }
            self.outage.note_batch();
            let _room = self.reserve(&batch);
            self.run_batch(batch).await?;
        }
    }

    /// Reads on after an outage, and returns whether more has arrived. It sends no reply, which would cause more.
    async fn continues_refused_pipeline(&mut self) -> bool {
        if !self.outage.refuses_writes() || !self.make_space(Need::Input) {
            return false;
        }
        let before = self.socket.input.bytes.len();
        self.socket.receive_now().await;
        let has_more = self.socket.input.bytes.len() > before;
        if !has_more {
            self.outage.note_drained(before > 0);
        }
        has_more
    }

    fn read_batch(&mut self) -> Batch {
        self.parser.limit(self.request_limits());
        let batch = Batch::read(
            &mut self.parser,
            &mut self.socket.input.bytes,
            &mut self.session,
            &self.keyspace,
        );
        if !batch.is_empty() && self.socket.input.bytes.is_empty() {
            // This frees a large buffer. And only a connection that reads notices that its client has gone.
            self.make_space(Need::Input);
        }
        batch
    }

    fn request_limits(&self) -> RequestLimits {
        if self.session.is_known() {
            RequestLimits::of(&self.keyspace.quota)
        } else {
            RequestLimits::STRANGER
        }
    }

    /// Charges a batch to the connection's quota, until its last reply is in the output.
    fn reserve(&self, batch: &Batch) -> Charge {
        let quota = &self.keyspace.quota;
        // The requests take the place of the input from which they were copied.
        let mut charge = quota.input();
        charge.force(batch.memory());
        charge
    }

    async fn run_batch(&mut self, mut batch: Batch) -> Result<(), End> {
        let commands = &self.session.shared.commands;
        commands.fetch_add(batch.len() as u64, Ordering::Relaxed);
        let last = batch.last.take();
        if !batch.calls.is_empty() {
            self.run_calls(batch).await?;
            self.wait_for_turn().await?;
        }
        if let Some(request) = last {
            self.run_alone(request).await;
            if !self.socket.input.bytes.is_empty() {
                self.check_turn().await;
            }
            self.count_command().await;
        }
        Ok(())
    }

    /// Hands the calls of a batch to the store, and answers them.
    async fn run_calls(&mut self, batch: Batch) -> Result<(), End> {
        let mut window = 0..batch.calls.len();
        loop {
            let mut results = self.run_together(&batch, window.clone()).await;
            // These calls could not overlap. In a smaller window, they still share round trips.
            if batch.is_colocated() && window.len() > 1 {
                while results.pop_if(|result| result.is_none()).is_some() {}
            }
            let next = window.start + results.len();
            self.answer_calls(&batch, window.start, results).await?;
            if next == batch.calls.len() {
                return Ok(());
            }
            let length = if next < window.end {
                window.len().div_ceil(4)
            } else if window.len() == 1 && self.recent_reply_bytes > UNSHARED_REPLY_BYTES {
                1
            } else {
                window.len() * 2
            };
            window = next..batch.calls.len().min(next + length);
            self.wait_for_turn().await?;
        }
    }

    /// Answers a call for each result, from `first` on. Those that the store has not run start here, one by one.
    async fn answer_calls(
        &mut self,
        batch: &Batch,
        first: usize,
        results: Vec<Option<Result<Replied>>>,
    ) -> Result<(), End> {
        let keyspace = self.keyspace.clone();
        let mut in_flight = InFlight::default();
        let is_unanswered = |result: &Result<_>| result.as_ref().is_err_and(is_outage);
        // The call that has failed may come later in the batch.
        if results.iter().flatten().any(is_unanswered) {
            self.outage.begin();
        }
        let calls = batch.calls.iter().zip(&batch.commands).skip(first);
        for ((call, command), result) in calls.zip(results) {
            while !in_flight.is_empty() && !self.may_overlap(call, batch, &in_flight) {
                self.answer_oldest(&mut in_flight).await?;
            }
            if in_flight.is_empty() && !self.may_go_on() {
                self.wait_for_turn().await?;
            }
            if let Some(result) = result {
                if !in_flight.is_empty() {
                    self.answer_all(&mut in_flight).await?;
                }
                self.say(&result.map_or_else(Reply::from, |(reply, _version)| reply));
            } else if let Some(refusal) = self.session.refusal(command) {
                // The client's token has changed since the batch was read.
                self.answer_all(&mut in_flight).await?;
                self.say(&refusal);
            } else if self.outage.refuses_writes() && call.writes() {
                self.answer_all(&mut in_flight).await?;
                self.say(&outage::refusal());
            } else if call.writes() || !self.socket.is_gone {
                self.start(&keyspace, call, &mut in_flight).await;
                self.check_turn().await;
            }
            self.count_command().await;
        }
        self.answer_all(&mut in_flight).await
    }

    /// Returns the result of each call, or `None` if it has not run.
    async fn run_together(
        &mut self,
        batch: &Batch,
        window: Range<usize>,
    ) -> Vec<Option<Result<Replied>>> {
        // The client's token may have changed since the batch was read.
        let mut commands = batch.commands.iter().take(window.end).skip(window.start);
        let is_allowed = window.start == 0 || commands.all(|command| self.session.allows(command));
        let calls = batch.calls.slice(window);
        let writes = calls.iter().any(Call::writes);
        let is_allowed = is_allowed && !(writes && self.outage.refuses_writes());
        if batch.shares_transactions() && calls.len() > 1 && is_allowed && !self.socket.is_gone {
            let running = self.keyspace.run_together(&calls);
            if let Some(results) = self.socket.transfer_during(running, writes).await {
                return results;
            }
        }
        vec![None; calls.len()]
    }

    /// Whether a call may start before those in flight have ended.
    fn may_overlap(&self, call: &Call, batch: &Batch, in_flight: &InFlight<'_>) -> bool {
        let replies_that_fit = self.keyspace.reply_bytes_max() / self.recent_reply_bytes;
        let has_room = in_flight.calls.len() < replies_that_fit.min(IN_FLIGHT_MAX);
        let mut earlier_calls = in_flight.calls.iter();
        let must_wait = earlier_calls.any(|earlier| batch.must_wait(call, earlier));
        has_room && !must_wait && self.may_go_on()
    }

    fn may_go_on(&self) -> bool {
        !self.socket.output.is_full() && !self.must_end()
    }

    /// Starts a call. Most local ones end at once.
    async fn start<'a>(
        &mut self,
        keyspace: &'a Keyspace,
        call: &'a Call,
        in_flight: &mut InFlight<'a>,
    ) {
        let token = (!in_flight.is_empty()).then(CancellationToken::new);
        let mut running: BoxFuture<'a, _> = match token.clone().map(|token| keyspace.behind(token))
        {
            None => Box::pin(keys::run_call(keyspace, Cow::Borrowed(call))),
            Some(behind) => {
                Box::pin(async move { keys::run_call(&behind, Cow::Borrowed(call)).await })
            }
        };
        match poll_once(Pin::new(&mut running)).await {
            Some(result) if in_flight.is_empty() => self.answer(result),
            Some(result) => in_flight.push(call, token, Either::Right(ready(result))),
            None => in_flight.push(call, token, Either::Left(running)),
        }
    }

    /// Returns the result of the oldest call. `None` if the client has gone, and no call writes.
    async fn await_oldest(
        &mut self,
        in_flight: &mut InFlight<'_>,
    ) -> Result<Option<Result<Reply>>, End> {
        let token = in_flight.tokens.pop_front().flatten();
        // The client may send all its commands before it reads. Until then, its replies keep their memory.
        while self.socket.output.is_full() {
            tokio::select! {
            biased;
            oldest = in_flight.results.next() => return Ok(oldest),
            waited = Box::pin(self.wait(Need::Room)) => waited?,
            }
        }
        if let Some(token) = token {
            token.cancel();
        }
        let writes = in_flight.calls.iter().any(|call| call.writes());
        let oldest = in_flight.results.next();
        Ok(self.socket.transfer_during(oldest, writes).await.flatten())
    }

    async fn answer_oldest(&mut self, in_flight: &mut InFlight<'_>) -> Result<(), End> {
        match self.await_oldest(in_flight).await? {
            Some(result) => {
                in_flight.calls.pop_front();
                self.answer(result);
            }
            None => *in_flight = InFlight::default(),
        }
        Ok(())
    }

    async fn answer_all(&mut self, in_flight: &mut InFlight<'_>) -> Result<(), End> {
        while !in_flight.is_empty() {
            self.answer_oldest(in_flight).await?;
        }
        Ok(())
    }

    /// Runs a request after all earlier ones, and before all later ones.
    async fn run_alone(&mut self, request: Result<Request, Malformed>) {
        let request = match request {
            Ok(request) => request,
            Err(malformed) => return self.end_with(&Reply::error(malformed.to_string())),
        };
        let command = match self.session.find(&request) {
            Ok(command) => command,
            Err(refusal) => return self.say(&refusal),
        };
        if let Some(queued) = self.session.transaction.queue(command, &request) {
            return self.say(&queued);
        }
        if self.socket.is_gone && !command.has_effect() {
            return;
        }
        if self.outage.refuses_writes() && (command.writes || command.name == "exec") {
            if command.name == "exec" {
                self.session.transaction = Transaction::default();
            }
            return self.say(&outage::refusal());
        }
        if let Some(reply) = self.execute(command, request).await {
            match command.run {
                Run::Subscription(_) => self.confirm(reply),
                _ => self.say(&reply),
            }
        }
    }

    /// Returns the reply to a command, or `None` if it was given up.
    async fn execute(&mut self, command: &Command, request: Request) -> Option<Reply> {
        let session = &mut self.session;
        let keyspace = &self.keyspace;
        match command.run {
            Run::Now(run) => {
                let database_before = session.database;
                let reply = run(session, &request);
                if session.database != database_before {
                    self.keyspace = keyspace.database(session.database);
                }
                Some(reply)
            }
            Run::Keys(on_keys) => {
                let resp3 = session.has_resp3();
                let running = Box::pin(keys::run_request(keyspace, on_keys, request, resp3));
                let result = self.socket.transfer_during(running, command.writes).await?;
                Some(result.unwrap_or_else(Reply::from))
            }
            Run::Store(run) => {
                let running = run(keyspace, &request);
                self.socket.transfer_during(running, command.writes).await
            }
            Run::Alone(run) | Run::Subscription(run) => {
                Some(run(session, keyspace, &request).await)
            }
            Run::Script => Some(scripts::eval(session, keyspace, &request).await),
            Run::Blocking(on_keys) => Box::pin(self.block(command, on_keys, &request)).await,
        }
    }

    /// Runs a command that may wait for a key. If the client leaves, loses its token or the gateway closes meanwhile,
    /// the connection ends without a reply.
    async fn block(
        &mut self,
        command: &Command,
        on_keys: &ringkeep_redis::Command,
        request: &Request,
    ) -> Option<Reply> {
        // The command may have waited in the socket, while this process was paused.
        if self.has_closed().await {
            self.session.ends = true;
            return None;
        }
        let keyspace = self.keyspace.clone();
        let cancel = self.session.shared.closing.child_token();
        let resp3 = self.session.has_resp3();
        let mut running = pin!(blocking::run(&keyspace, on_keys, request, resp3, &cancel));
        let result = loop {
            if !self.socket.expects_input || !self.session.allows(command) {
                cancel.cancel();
            }
            let reads = self.make_space(Need::Room);
            let delivers = !self.socket.output.is_full() && !self.session.ends;
            tokio::select! {
                biased;
                () = self.socket.transfer(0, reads) => {}
                result = &mut running => break result,
                delivery = self.session.subscriptions.next(), if delivers => self.deliver(delivery),
                () = self.env.sleep(TOKEN_INTERVAL) => {}
            }
        };
        let reply = result.unwrap_or_else(|error| Some(error.into()));
        if reply.is_none() {
            self.session.ends = true;
        }
        reply
    }

    /// Writes the reply of a call that has run by itself.
    fn answer(&mut self, result: Result<Reply>) {
        let reply = result.unwrap_or_else(Reply::from);
        self.recent_reply_bytes = reply.byte_len().max(self.recent_reply_bytes / 2);
        self.say(&reply);
    }

    fn say(&mut self, reply: &Reply) {
        self.outage.note_reply(reply);
        if !self.socket.is_gone {
            let was_full = self.socket.output.is_full();
            self.socket.output.push(reply, self.session.version);
            if self.socket.output.is_full() && !was_full {
                // The client had little to read while a slow command ran.
                self.renew_read_rate();
            }
        }
    }

    fn end_with(&mut self, reply: &Reply) {
        self.session.ends = true;
        self.say(reply);
    }

    fn push_message(&mut self, parts: &[Reply]) {
        if !self.socket.is_gone {
            self.socket.output.push_message(parts, self.session.version);
        }
    }

    /// Writes the reply to a change of subscriptions: an error, or a message for each channel.
    fn confirm(&mut self, reply: Reply) {
        let Reply::Array(confirmations) = reply else {
            return self.say(&reply);
        };
        for confirmation in confirmations {
            if let Reply::Array(parts) = confirmation {
                self.push_message(&parts);
            }
        }
    }

    /// Writes a message, and further ones that have arrived. If some were lost, it closes the connection, as Redis does.
    fn deliver(&mut self, first: Result<Delivery>) {
        let mut next = match first {
            Ok(first) => Some(first),
            Err(error) => return self.end_with(&Reply::from(error)),
        };
        if let Some(subscribe) = command::find(b"subscribe")
            && let Some(refusal) = self.session.refusal(subscribe)
        {
            return self.end_with(&refusal);
        }
        while let Some(delivery) = next.take() {
            if let Some(parts) = self.session.subscriptions.parts(delivery) {
                self.push_message(&parts);
            }
            if !self.socket.output.is_full() {
                next = self.session.subscriptions.buffered();
            }
        }
    }

    /// Ends a turn that has taken long. Sending also shows whether the client has gone.
    async fn check_turn(&mut self) {
        match self.turn_end {
            None => self.turn_end = Some(self.env.deadline(TURN)),
            Some(end) if end.passed() => {
                self.socket.send_now().await;
                tokio::task::yield_now().await;
                self.turn_end = Some(self.env.deadline(TURN));
            }
            Some(_) => {}
        }
    }

    /// Lets other tasks run now and then. Local commands never yield, and a client may have sent millions of them.
    async fn count_command(&mut self) {
        self.commands_in_turn += 1;
        if self.commands_in_turn == COMMANDS_PER_TURN {
            self.commands_in_turn = 0;
            tokio::task::yield_now().await;
        }
    }

    /// Whether no further command may run. After a client has gone, only its writes still matter.
    fn must_end(&self) -> bool {
        self.session.ends || self.socket.is_gone && !self.session.access.may_write()
    }

    /// Reads what has arrived. Returns whether the client has closed its sending side.
    async fn has_closed(&mut self) -> bool {
        while self.make_space(Need::Room) {
            let transfer = pin!(self.socket.transfer(0, true));
            if poll_once(transfer).await.is_none() {
                break;
            }
        }
        !self.socket.expects_input
    }

    /// Waits until the next command may start.
    async fn wait_for_turn(&mut self) -> Result<(), End> {
        loop {
            if self.socket.output.is_full() {
                self.socket.send_now().await;
            }
            if self.must_end() {
                return Err(End::AfterReplies);
            }
            if !self.socket.output.is_full() {
                return Ok(());
            }
            self.wait(Need::Room).await?;
        }
    }

    /// Waits for the next event while no command runs. The caller checks again whether it has what it needs.
    async fn wait(&mut self, need: Need) -> Result<(), End> {
        if need == Need::Input && !self.socket.expects_input {
            // A client that has closed its sending side can still receive replies.
            return Err(End::AfterReplies);
        }
        self.turn_end = None;
        self.commands_in_turn = 0;
        let reads = self.make_space(need);
        // With full output, the connection waits for the client. Otherwise it may wait for the quota.
        let is_full = self.socket.output.is_full();
        let waits_for_quota = !is_full && (need == Need::Room || !reads);
        self.limit_wait_for_quota(waits_for_quota)?;

        let is_stranger = !self.session.is_known();
        let is_idle = need == Need::Input && self.socket.output.is_empty();
        let unsent_max = if is_full { OUTPUT_BYTES / 2 } else { 0 };
        let Deadlines {
            login, read_rate, ..
        } = self.deadlines;
        tokio::select! {
            biased;
            _late = login.limit(pending::<()>()), if is_stranger => {
                self.end_with(&Reply::error("the client sent no token in time"));
            }
            // Another connection needs the slot.
            () = self.permit.evicted(), if is_stranger => return Err(End::Now),
            () = self.socket.transfer(unsent_max, reads) => {}
            delivery = self.session.subscriptions.next(), if !is_full => self.deliver(delivery),
            _late = read_rate.limit(pending::<()>()), if is_full => self.check_read_rate()?,
            () = self.env.sleep(POLL_INTERVAL), if waits_for_quota => {}
            () = self.session.shared.closing.cancelled(), if is_idle => return Err(End::Now),
        }
        if !self.socket.output.is_full() {
            self.renew_read_rate();
        }
        Ok(())
    }

    /// Skips a check of the read rate that is due.
    fn renew_read_rate(&mut self) {
        if self.deadlines.read_rate.passed() {
            self.deadlines.read_rate = self.env.deadline(self.session.shared.room_wait_max);
        }
    }

    /// Makes space for more input. Returns whether to read now: not if commands are waiting and enough input is
    /// buffered, or if the quota has no room.
    fn make_space(&mut self, need: Need) -> bool {
        let buffered_max = if self.session.is_known() {
            self.request_limits().bytes
        } else {
            INPUT_BYTES
        };
        let input = &mut self.socket.input;
        let has_enough = need == Need::Room && input.bytes.len() >= buffered_max;
        if has_enough || !self.socket.expects_input {
            return false;
        }
        let missing = self.parser.missing(&input.bytes);
        input.make_space(missing, self.parser.byte_len())
    }

    /// Ends the connection if its quota has had no room for too long.
    fn limit_wait_for_quota(&mut self, waits: bool) -> Result<(), End> {
        if !waits {
            self.deadlines.room = None;
            return Ok(());
        }
        self.outage.note_wait_for_memory();
        let start = || self.env.deadline(self.session.shared.room_wait_max);
        if self.deadlines.room.get_or_insert_with(start).passed() {
            self.say(&Reply::from(self.keyspace.quota.refuse()));
            return Err(End::AfterReplies);
        }
        Ok(())
    }

    /// Ends the connection if its unread replies keep memory from other connections.
    fn check_read_rate(&mut self) -> Result<(), End> {
        let interval = self.session.shared.room_wait_max;
        let taken = std::mem::take(&mut self.socket.output.taken) as u64;
        let taken_min = TAKEN_PER_SECOND_MIN.saturating_mul(interval.as_secs().max(1));
        if taken < taken_min && self.keyspace.quota.is_scarce() {
            // The client would not read an error message either.
            return Err(End::Now);
        }
        self.deadlines.read_rate = self.env.deadline(interval);
        Ok(())
    }

    /// Sends the last replies. Gives up on clients that stop reading, and on unauthenticated ones after the
    /// handshake timeout.
    async fn close(mut self) {
        // Free the memory that only further commands would need.
        self.socket.input = Input::new(&self.keyspace.quota);
        self.parser = Parser::default();
        self.session.transaction = Transaction::default();
        self.session.subscriptions = Subscriptions::default();

        let is_known = self.session.is_known();
        let timeout = if is_known {
            FLUSH_TIMEOUT
        } else {
            self.session.shared.handshake
        };
        loop {
            let unsent_before = self.socket.output.len();
            let deadline = self.env.deadline(timeout);
            if deadline.limit(self.socket.shut_down()).await.is_ok() {
                break;
            }
            if !is_known || self.socket.output.len() == unsent_before {
                return;
            }
        }
        let closing = &self.session.shared.closing;
        closing.run_until_cancelled(self.socket.linger()).await;
    }
}
