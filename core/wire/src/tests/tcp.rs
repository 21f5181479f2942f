//! Tests of the TCP transport: addresses, threads outside the runtime, partial writes and closing.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::{Echo, control, dial, echo, env, hello, serve_echo, soon};
use crate::{Connection, Limits, Response, TcpTransport, Transport, serve};
use ringkeep_base::error::ErrorKind;
use ringkeep_base::quota::Pool;
use ringkeep_base::settings::Settings;

#[tokio::test]
async fn names_and_ipv6_addresses_are_dialed() {
    let env = env();
    let limits = Limits::default();
    let transport = TcpTransport::new(&env, limits);
    for listen in ["localhost:0", "[::1]:0"] {
        let Ok(listener) = transport.listen(listen).await else {
            assert_eq!(
                listen, "[::1]:0",
                "the machine may lack IPv6, but it must resolve localhost"
            );
            continue;
        };
        let address = listener.address();
        serve(&env, listener, Echo::new(&env), limits);
        let port = address.rsplit(':').next().unwrap();
        let dialed = if listen.starts_with('[') {
            format!("[::1]:{port}")
        } else {
            format!("localhost:{port}")
        };
        let connection = dial(&env, &transport, &dialed, limits).await;
        echo(&env, &connection, Bytes::from_static(b"hi")).await;
    }
}

#[tokio::test]
async fn a_port_where_nobody_listens_is_refused_and_a_bad_address_named() {
    let env = env();
    let limits = Limits::default();
    let transport = TcpTransport::new(&env, limits);
    let listener = transport.listen("127.0.0.1:0").await.unwrap();
    let address = listener.address();
    let taken = transport.listen(&address).await.map(|_| ()).unwrap_err();
    assert_eq!(taken.kind(), ErrorKind::Io);
    assert!(taken.message().contains(&address), "{taken}");
    // A port that is taken, so that no other process can listen there.
    let silent = tokio::net::TcpSocket::new_v4().unwrap();
    silent.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let silent_address = silent.local_addr().unwrap().to_string();
    for (address, kind) in [
        (&*silent_address, ErrorKind::Io),
        ("nowhere", ErrorKind::InvalidArgument),
    ] {
        let dialed =
            Connection::dial(&env, &transport, address, hello(), None, limits, soon(&env)).await;
        let error = dialed.unwrap_err();
        assert_eq!(error.kind(), kind);
        assert!(error.message().contains(address), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(
    clippy::disallowed_methods,
    reason = "the test needs threads outside the runtime"
)]
async fn threads_outside_the_runtime_and_tasks_share_a_connection() {
    const REQUESTS: usize = 500;
    let env = env();
    let limits = Limits::default();
    let transport = TcpTransport::new(&env, limits);
    let address = serve_echo(&env, &transport, "127.0.0.1:0", limits).await;
    let connection = dial(&env, &transport, &address, limits).await;
    let answered = Arc::new(AtomicUsize::new(0));
    // Some sizes are copied, others written in place. They overflow the socket buffer: writes are partial.
    let submit = |env: &ringkeep_base::Env,
                  connection: &Connection,
                  answered: &Arc<AtomicUsize>,
                  seed: usize| {
        for number in 0..REQUESTS {
            let size = [10, 100, 5_000, 20_000, 60_000][(number * 7 + seed) % 5];
            let sent: Bytes = vec![u8::try_from(number % 251).unwrap(); size].into();
            let answered = Arc::clone(answered);
            let request = control(sent.clone());
            let deadline = env.deadline(Duration::from_secs(120));
            let done = move |result| {
                let Ok(Response::Control(found)) = result else {
                    panic!("{result:?}")
                };
                assert_eq!(found, sent);
                answered.fetch_add(1, Ordering::Relaxed);
            };
            connection.submit(&request, deadline, Box::new(done));
        }
    };
    let threads: Vec<_> = (0..3)
        .map(|seed| {
            let env = env.clone();
            let connection = Arc::clone(&connection);
            let answered = Arc::clone(&answered);
            std::thread::spawn(move || submit(&env, &connection, &answered, seed))
        })
        .collect();
    {
        let env = env.clone();
        let connection = Arc::clone(&connection);
        let answered = Arc::clone(&answered);
        env.clone()
            .spawn(async move { submit(&env, &connection, &answered, 3) });
    }
    let deadline = env.deadline(Duration::from_secs(120));
    while answered.load(Ordering::Relaxed) < 4 * REQUESTS {
        assert!(!deadline.passed() && connection.is_open(), "{connection:?}");
        env.sleep(Duration::from_millis(1)).await;
    }
    threads
        .into_iter()
        .for_each(|thread| thread.join().unwrap());
    assert_eq!(connection.waiting(), 0);
}

#[tokio::test]
async fn a_closed_connection_still_sends_what_was_queued() {
    let env = env();
    let limits = Limits::default();
    let transport = TcpTransport::new(&env, limits);
    let mut listener = transport.listen("127.0.0.1:0").await.unwrap();
    let address = listener.address();
    let (dialed, accepted) = tokio::join!(transport.dial(&address), listener.accept());
    let dialed = dialed.unwrap();
    let mut accepted = accepted.unwrap().proving.await.unwrap();
    let tail = Bytes::from(vec![9; 3 << 20]);
    let frame = |id| crate::Outgoing {
        version: 1,
        kind: crate::Kind::ControlRequest,
        id,
        head: b"head",
        tail: &tail,
    };
    super::super::connection::send_hello(&*dialed.sender, &hello()).unwrap();
    (0..5).for_each(|id| dialed.sender.send(frame(id)).unwrap());
    dialed.sender.close();
    assert_eq!(
        dialed.sender.send(frame(9)).unwrap_err().kind(),
        ErrorKind::Closed
    );
    assert!(accepted.receiver.receive_hello().await.unwrap().is_some());
    let mut frames = Vec::new();
    while accepted.receiver.receive(&mut frames).await.unwrap() {}
    assert_eq!(frames.len(), 5);
    assert!(
        frames
            .iter()
            .all(|frame| frame.body.len() == 4 + tail.len())
    );
}

#[tokio::test]
async fn queued_answers_are_charged_until_the_client_has_read_them() {
    let env = env();
    let transport = TcpTransport::new(&env, Limits::default());
    let mut listener = transport.listen("127.0.0.1:0").await.unwrap();
    let address = listener.address();
    let quota = Pool::new(&env, &Settings::default()).of_stranger();
    let (client, accepted) = tokio::join!(transport.dial(&address), listener.accept());
    let mut client = client.unwrap();
    let accepted = accepted.unwrap().proving.await.unwrap();
    accepted.sender.charge_to(&quota);
    super::super::connection::send_hello(&*accepted.sender, &hello()).unwrap();
    let kind = crate::Kind::ControlResponse;
    let tail = Bytes::from(vec![9; 1_000]);
    // More than the sockets buffer.
    for _ in 0..30_000 {
        accepted
            .sender
            .send(crate::Outgoing {
                version: 1,
                kind,
                id: 0,
                head: b"",
                tail: &tail,
            })
            .unwrap();
    }
    assert!(quota.held() > 10_000_000, "{}", quota.held());
    assert!(client.receiver.receive_hello().await.unwrap().is_some());
    let mut frames = Vec::new();
    while frames.len() < 30_000 {
        assert!(client.receiver.receive(&mut frames).await.unwrap());
    }
    let deadline = soon(&env);
    while quota.held() > 0 {
        assert!(!deadline.passed());
        tokio::task::yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_its_answers_is_disconnected() {
    let transport = TcpTransport::new(&env(), Limits::default());
    let mut listener = transport.listen("127.0.0.1:0").await.unwrap();
    let address = listener.address();
    let quota = Pool::new(&env(), &Settings::default()).of_stranger();
    let (client, accepted) = tokio::join!(transport.dial(&address), listener.accept());
    let mut accepted = accepted.unwrap().proving.await.unwrap();
    accepted.sender.charge_to(&quota);
    accepted.receiver.charge_to(&quota);
    let tail = Bytes::from(vec![9; 15 << 20]);
    let kind = crate::Kind::ControlResponse;
    accepted
        .sender
        .send(crate::Outgoing {
            version: 1,
            kind,
            id: 0,
            head: b"",
            tail: &tail,
        })
        .unwrap();
    let error = accepted
        .receiver
        .receive(&mut Vec::new())
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout);
    drop(client);
}

#[tokio::test]
async fn an_answer_may_be_longer_than_what_may_be_queued() {
    let env = env();
    let limits = Limits {
        peer_bytes_in_flight_max: 1 << 20,
        ..Limits::default()
    };
    let transport = TcpTransport::new(&env, limits);
    let address = serve_echo(&env, &transport, "127.0.0.1:0", limits).await;
    let connection = dial(&env, &transport, &address, limits).await;
    echo(&env, &connection, Bytes::from(vec![9; 8 << 20])).await;
}

#[tokio::test]
async fn a_dropped_duplex_ends_the_stream() {
    let env = env();
    let transport = TcpTransport::new(&env, Limits::default());
    let mut listener = transport.listen("127.0.0.1:0").await.unwrap();
    let address = listener.address();
    let (dialed, accepted) = tokio::join!(transport.dial(&address), listener.accept());
    drop(dialed.unwrap());
    assert_eq!(
        accepted
            .unwrap()
            .proving
            .await
            .unwrap()
            .receiver
            .receive_hello()
            .await
            .unwrap(),
        None
    );
}
