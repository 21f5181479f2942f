//! Tests of connections: matching responses to requests, deadlines, closing, refusals and overload.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{CLUSTER, Echo, control, dial, echo, env, hello, samples, serve_echo, soon};

use crate::{
    Connection, Handler, Hello, Kind, Limits, LinkQuality, MemoryNetwork, Response, Role,
    TcpTransport, Transport, serve,
};
use ringkeep_base::error::ErrorKind;
use ringkeep_base::ids::{ClusterId, TraceId};

use ringkeep_base::versions::VersionRange;
use ringkeep_commands::Call;

#[tokio::test]
async fn requests_of_every_size_are_answered_over_tcp() {
    let env = env();
    let limits = Limits::default();
    let transport = TcpTransport::new(&env, limits);
    let address = serve_echo(&env, &transport, "127.0.0.1:0", limits).await;
    let connection = dial(&env, &transport, &address, limits).await;
    assert_eq!(connection.hello().cluster, Some(CLUSTER));
    for bytes in [0, 1, 100, 16 << 10, 1 << 20, 16 << 20] {
        let bytes = usize::min(bytes, limits.frame_bytes_max as usize - 20);
        echo(&env, &connection, Bytes::from(vec![b'x'; bytes])).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_is_answered_over_memory() {
    let env = env();
    let limits = Limits::default();
    let network = MemoryNetwork::new(&env, 1, limits);
    let address = serve_echo(&env, &*network.transport("n1"), "n1:7400", limits).await;
    let connection = dial(&env, &*network.transport("n2"), &address, limits).await;
    echo(&env, &connection, Bytes::from_static(b"hi")).await;
}

#[tokio::test(start_paused = true)]
async fn replies_out_of_order_find_their_requests() {
    let env = env();
    let limits = Limits::default();
    let network = MemoryNetwork::new(&env, 1, limits);
    let address = serve_echo(&env, &*network.transport("n1"), "n1:7400", limits).await;
    let connection = dial(&env, &*network.transport("n2"), &address, limits).await;
    let texts: Vec<_> = (0..200_u64)
        .map(|n| format!("wait:{}:{n}", n * 7919 % 500))
        .collect();
    let requests: Vec<_> = texts.iter().map(|text| control(text.clone())).collect();
    let calls: Vec<_> = requests
        .iter()
        .map(|request| {
            let (sender, receiver) = tokio::sync::oneshot::channel();
            connection.submit(
                request,
                soon(&env),
                Box::new(|result| sender.send(result).unwrap()),
            );
            receiver
        })
        .collect();
    assert_eq!(connection.waiting(), 200);
    for (call, text) in calls.into_iter().zip(&texts) {
        let Response::Control(found) = call.await.unwrap().unwrap() else {
            panic!()
        };
        assert_eq!(found, text.as_bytes());
    }
    assert_eq!(connection.waiting(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_passed_deadline_fails_its_request_and_no_other() {
    let env = env();
    let limits = Limits::default();
    let network = MemoryNetwork::new(&env, 1, limits);
    let address = serve_echo(&env, &*network.transport("n1"), "n1:7400", limits).await;
    let connection = dial(&env, &*network.transport("n2"), &address, limits).await;
    let began = env.now();
    let never = control("never");
    let long = connection.call(&never, env.deadline(Duration::from_millis(900)));
    let short = connection.call(&never, env.deadline(Duration::from_millis(100)));
    let slow = control("wait:200:");
    let answered = connection.call(&slow, env.deadline(Duration::from_millis(300)));
    let (long, short, answered) = tokio::join!(
        async { (long.await.unwrap_err(), env.now() - began) },
        async { (short.await.unwrap_err(), env.now() - began) },
        answered
    );
    answered.unwrap();
    for ((error, after), ms) in [(long, 900), (short, 100)] {
        assert_eq!(error.kind(), ErrorKind::Timeout);
        assert!(error.maybe_applied());
        let late = after.checked_sub(Duration::from_millis(ms)).unwrap();
        assert!(late <= Duration::from_millis(10), "{late:?}");
    }
    echo(&env, &connection, Bytes::from_static(b"still open")).await;
}

#[tokio::test(start_paused = true)]
async fn a_request_refused_as_late_closes_the_connection() {
    let env = env();
    let limits = Limits::default();
    let network = MemoryNetwork::new(&env, 1, limits);
    let address = serve_echo(&env, &*network.transport("n1"), "n1:7400", limits).await;
    let connection = dial(&env, &*network.transport("n2"), &address, limits).await;
    echo(&env, &connection, Bytes::from_static(b"in time")).await;
    let delay = limits.control_late_max * 2;
    network.set_link(
        "n2",
        "n1",
        LinkQuality {
            delay,
            ..LinkQuality::default()
        },
    );
    let answered = connection
        .call(&control("x"), env.deadline(delay * 2))
        .await;
    let refused = answered.and_then(Response::into_result).unwrap_err();
    assert_eq!(
        (refused.kind(), refused.maybe_applied()),
        (ErrorKind::Timeout, false),
        "{refused}"
    );
    assert!(
        refused.message().contains("ms late") && !connection.is_open(),
        "{refused}"
    );
    connection.closed().await;
}

#[tokio::test(start_paused = true)]
async fn close_fails_what_waits_and_says_whether_it_was_sent() {
    let env = env();
    let limits = Limits::default();
    let network = MemoryNetwork::new(&env, 1, limits);
    let address = serve_echo(&env, &*network.transport("n1"), "n1:7400", limits).await;
    let connection = dial(&env, &*network.transport("n2"), &address, limits).await;
    let never = control("never");
    let (error, ()) = tokio::join!(
        async { connection.call(&never, soon(&env)).await.unwrap_err() },
        async {
            connection.close();
        }
    );
    assert_eq!(
        (error.kind(), error.maybe_applied()),
        (ErrorKind::Closed, true)
    );
    let error = connection.call(&never, soon(&env)).await.unwrap_err();
    assert_eq!(
        (error.kind(), error.maybe_applied()),
        (ErrorKind::Closed, false)
    );
    assert!(!connection.is_open());
}

#[tokio::test(start_paused = true)]
async fn a_stopped_environment_ends_connections_on_both_sides() {
    let ours = env();
    let theirs = env();
    let limits = Limits::default();
    let network = MemoryNetwork::new(&ours, 1, limits);
    let address = serve_echo(&theirs, &*network.transport("n1"), "n1:7400", limits).await;
    let connection = dial(&ours, &*network.transport("n2"), &address, limits).await;
    let never = control("never");
    let (error, ()) = tokio::join!(
        async { connection.call(&never, soon(&ours)).await.unwrap_err() },
        async {
            theirs.stop();
            theirs.drained().await;
        }
    );
    assert_eq!(
        (error.kind(), error.maybe_applied()),
        (ErrorKind::Closed, true)
    );
    assert!(!connection.is_open());
}

#[tokio::test(start_paused = true)]
async fn a_dropped_answer_is_a_failure_that_may_be_applied() {
    let env = env();
    let limits = Limits::default();
    let network = MemoryNetwork::new(&env, 1, limits);
    let address = serve_echo(&env, &*network.transport("n1"), "n1:7400", limits).await;
    let connection = dial(&env, &*network.transport("n2"), &address, limits).await;
    let Response::Failed(error) = connection
        .call(&control("panic"), soon(&env))
        .await
        .unwrap()
    else {
        panic!()
    };
    assert_eq!(
        (error.kind(), error.maybe_applied()),
        (ErrorKind::Internal, true)
    );
    echo(&env, &connection, Bytes::from_static(b"still open")).await;
}

#[tokio::test(start_paused = true)]
async fn both_sides_may_ask() {
    struct AskBack(Arc<Echo>);
    impl Handler for AskBack {
        fn handle(&self, peer: &Arc<Connection>, request: crate::Request) -> crate::Handled {
            let peer = Arc::clone(peer);
            crate::Handled::later(async move {
                let env = env();
                peer.call(&request, soon(&env)).await.unwrap()
            })
        }
        fn greet(&self, theirs: &Hello) -> ringkeep_base::Result<Hello> {
            self.0.greet(theirs)
        }
    }
    let env = env();
    let limits = Limits::default();
    let network = MemoryNetwork::new(&env, 1, limits);
    let listener = crate::Transport::listen(&*network.transport("n1"), "n1:7400")
        .await
        .unwrap();
    serve(&env, listener, Arc::new(AskBack(Echo::new(&env))), limits);
    let transport = network.transport("n2");
    let handler: Arc<dyn Handler> = Echo::new(&env);
    let dialed = Connection::dial(
        &env,
        &*transport,
        "n1:7400",
        hello(),
        Some(handler),
        limits,
        soon(&env),
    )
    .await;
    echo(
        &env,
        &dialed.unwrap(),
        Bytes::from_static(b"there and back"),
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_connection_to_another_cluster_is_refused() {
    let env = env();
    let limits = Limits::default();
    let network = MemoryNetwork::new(&env, 1, limits);
    serve_echo(&env, &*network.transport("n1"), "n1:7400", limits).await;
    let transport = network.transport("n2");
    let foreign = Hello {
        cluster: Some(ClusterId([8; 16])),
        ..hello()
    };
    let dialed = Connection::dial(
        &env,
        &*transport,
        "n1:7400",
        foreign,
        None,
        limits,
        soon(&env),
    )
    .await;
    assert_eq!(dialed.unwrap_err().kind(), ErrorKind::Unauthorized);
    let dialed =
        Connection::dial(&env, &*transport, "n1:1", hello(), None, limits, soon(&env)).await;
    assert_eq!(dialed.unwrap_err().kind(), ErrorKind::Io);
}

#[tokio::test(start_paused = true)]
async fn both_ends_speak_the_newest_version_that_they_share() {
    let env = env();
    let limits = Limits::default();
    let network = MemoryNetwork::new(&env, 1, limits);
    serve_echo(&env, &*network.transport("n1"), "n1:7400", limits).await;
    let transport = network.transport("n2");
    for (least, most, agreed) in [(1, 1, 1), (1, 2, 2), (2, 3, 2), (1, 255, 2)] {
        let hello = Hello {
            versions: VersionRange { least, most },
            ..hello()
        };
        let dialed = Connection::dial(
            &env,
            &*transport,
            "n1:7400",
            hello,
            None,
            limits,
            soon(&env),
        )
        .await;
        let connection = dialed.unwrap();
        assert_eq!(connection.version(), agreed, "{least} to {most}");
        echo(&env, &connection, Bytes::from_static(b"understood")).await;
    }
    for (least, most) in [(0, 0), (3, 3), (9, 11), (2, 1)] {
        let hello = Hello {
            versions: VersionRange { least, most },
            ..hello()
        };
        let dialed = Connection::dial(
            &env,
            &*transport,
            "n1:7400",
            hello,
            None,
            limits,
            soon(&env),
        )
        .await;
        let error = dialed.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::VersionMismatch);
        let both = [
            "versions 1 to 2",
            &format!("the other side {least} to {most}"),
        ];
        assert!(
            both.iter().all(|range| error.message().contains(range)),
            "{error}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn too_many_requests_are_refused_on_either_side() {
    let env = env();
    let few = Limits {
        requests_in_flight_max: 3,
        ..Limits::default()
    };
    let network = MemoryNetwork::new(&env, 1, few);
    let address = serve_echo(&env, &*network.transport("n1"), "n1:7400", few).await;
    for limits in [few, Limits::default()] {
        let connection = dial(&env, &*network.transport("n2"), &address, limits).await;
        for _ in 0..3 {
            connection.submit(&control("never"), soon(&env), Box::new(|_| {}));
        }
        let answered = connection
            .call(&control("x"), soon(&env))
            .await
            .and_then(Response::into_result);
        let error = answered.unwrap_err();
        assert_eq!(
            (error.kind(), error.maybe_applied()),
            (ErrorKind::Overloaded, false)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn connections_past_the_limit_are_refused_until_one_ends() {
    let env = env();
    let limits = Limits {
        connections_max: 2,
        ..Limits::default()
    };
    let network = MemoryNetwork::new(&env, 1, limits);
    let echo = Echo::new(&env);
    let address = "n1:7400";
    let listener = network.transport("n1").listen(address).await.unwrap();
    serve(&env, listener, Arc::clone(&echo) as _, limits);
    let transport = network.transport("n2");
    let first = dial(&env, &*transport, address, limits).await;
    let _second = dial(&env, &*transport, address, limits).await;
    let third = Connection::dial(
        &env,
        &*transport,
        address,
        hello(),
        None,
        limits,
        soon(&env),
    )
    .await;
    assert_eq!(third.unwrap_err().kind(), ErrorKind::Overloaded);
    assert_eq!(*echo.refused.lock(), ["connections"]);
    first.close();
    env.sleep(Duration::from_millis(1)).await;
    dial(&env, &*transport, address, limits).await;
}

#[tokio::test(start_paused = true)]
async fn an_overloaded_node_reads_requests_of_a_client_more_slowly() {
    let env = env();
    let limits = Limits::default();
    let echo = Echo::new(&env);
    let network = MemoryNetwork::new(&env, 1, limits);
    let listener = network.transport("n1").listen("n1:7400").await.unwrap();
    serve(&env, listener, Arc::clone(&echo) as _, limits);
    let mut requests = samples::requests(TraceId(7))
        .into_iter()
        .map(|(_, request)| request);
    let read = requests
        .find(|request| request.kind() == Kind::Read)
        .unwrap();
    // Use up the memory for requests.
    let mut busy = echo.pool().unwrap().of_member().input();
    busy.force(1 << 30);
    let ask = async |connection: &Connection, times: u32| {
        let began = env.now();
        let mut refused = 0;
        for _ in 0..times {
            let answered = connection
                .call(&read, soon(&env))
                .await
                .and_then(Response::into_result);
            refused +=
                u32::from(answered.is_err_and(|error| error.kind() == ErrorKind::Overloaded));
        }
        (refused, env.now() - began)
    };
    let transport = network.transport("n2");
    let dial = async |role| {
        let hello = Hello { role, ..hello() };
        Connection::dial(
            &env,
            &*transport,
            "n1:7400",
            hello,
            None,
            limits,
            soon(&env),
        )
        .await
        .unwrap()
    };
    let client = dial(Role::Client).await;
    let member = dial(Role::Member).await;
    let (refused, took) = ask(&client, 8).await;
    let pauses = Duration::from_millis(4 + 8 + 16 + 32 + 64 + 64 + 64);
    assert!(
        refused == 8 && took >= pauses && took < pauses * 2,
        "{refused} in {took:?}"
    );
    // Members are not paused, because their frames may be responses that others wait for.
    let (refused, took) = ask(&member, 8).await;
    assert!(
        refused == 8 && took < Duration::from_millis(50),
        "{refused} in {took:?}"
    );
    drop(busy);
    let (refused, took) = ask(&client, 100).await;
    assert!(
        refused == 0 && took < Duration::from_millis(500),
        "{refused} in {took:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn reads_end_when_their_client_has_gone_and_writes_continue() {
    let env = env();
    let limits = Limits::default();
    let echo = Echo::new(&env);
    let network = MemoryNetwork::new(&env, 1, limits);
    serve(
        &env,
        network.transport("n1").listen("n1:7400").await.unwrap(),
        Arc::clone(&echo) as _,
        limits,
    );
    let sample = |kind| {
        samples::requests(TraceId(7))
            .into_iter()
            .find(|(_, one)| one.kind() == kind)
            .unwrap()
            .1
    };
    let transaction = |call| {
        let mut request = sample(Kind::Transact);
        if let crate::Request::Transact(batch) = &mut request {
            batch.transactions =
                [crate::strong::Transaction::new(Default::default(), [call])].into();
        }
        request
    };
    let get = Call::get("k");
    let delete = Call::delete("k");
    for (request, ends) in [
        (sample(Kind::Scan), true),
        (transaction(get), true),
        (transaction(delete), false),
    ] {
        let connection = dial(&env, &*network.transport("n2"), "n1:7400", limits).await;
        connection.submit(&request, soon(&env), Box::new(drop));
        env.sleep(Duration::from_secs(1)).await;
        connection.close();
        env.sleep(Duration::from_secs(1)).await;
        assert_eq!(echo.pool().unwrap().held() == 0, ends, "{request:?}");
    }
}
