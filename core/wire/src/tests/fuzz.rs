//! Property tests: damaged frames, hellos, messages and topologies either fail to decode or decode to valid
//! values. `make soak` runs many more cases.

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;

use super::control_samples;
use super::golden::frame;
use super::roundtrip::body;
use super::samples::{self, any_request, any_response};
use crate::control::{self, decode_topology, encode_topology};
use crate::{FrameDecoder, Hello, Kind, Request, Response, Token};
use ringkeep_fuzzing::any_damage;
use ringkeep_ring::AdminOperation;

/// Maximum frame size in these tests.
const FRAME_BYTES_MAX: usize = 64 << 10;

fn request_frame(id: u64, request: &Request) -> Vec<u8> {
    frame(request.kind(), id, |head| request.encode(head).clone())
}

/// Checks that a decoded message encodes to the same bytes, so that every message has exactly one encoding.
fn check(kind: Kind, bytes: &Bytes) -> Result<(), TestCaseError> {
    if let Ok(request) = Request::decode(kind, bytes.clone()) {
        prop_assert_eq!(&body(|head| request.encode(head).clone()), bytes);
        if let Request::Ship(shipment) = &request {
            let _either = shipment.unpack();
        }
    }
    match Response::decode(kind, bytes.clone()) {
        // An unknown error kind decodes to `Internal`, so it does not encode to the same bytes.
        Ok(Response::Failed(_)) | Err(_) => Ok(()),
        Ok(response) => {
            prop_assert_eq!(&body(|head| response.encode(head).clone()), bytes);
            Ok(())
        }
    }
}

proptest! {
    #[test]
    fn any_bytes_decode_to_a_message_or_an_error(
        kind in prop::sample::select(Kind::ALL),
        bytes in proptest::collection::vec(any::<u8>(), 0..200),
    ) {
        let bytes = Bytes::from(bytes);
        check(kind, &bytes)?;
        let _either = Hello::decode(bytes);
    }

    #[test]
    fn a_damaged_message_is_an_error_or_another_one(
        request in any_request(), response in any_response(), damage in any_damage(),
    ) {
        let sent = body(|head| request.encode(head).clone());
        check(request.kind(), &damage.of(&sent).into())?;
        let sent = body(|head| response.encode(head).clone());
        check(response.kind(), &damage.of(&sent).into())?;
    }

    #[test]
    fn a_damaged_stream_gives_whole_frames_then_an_error(
        requests in proptest::collection::vec(any_request(), 1..5), damage in any_damage(),
    ) {
        let stream: Vec<u8> =
            (0..).zip(&requests).flat_map(|(id, request)| request_frame(id, request)).collect();
        let stream = damage.of(&stream);
        let mut buffer = BytesMut::from(&stream[..]);
        let mut decoder = FrameDecoder::new(FRAME_BYTES_MAX);
        let mut found = 0;
        while let Ok(Some(frame)) = decoder.decode(&mut buffer) {
            prop_assert_eq!(&Request::decode(frame.kind, frame.body).unwrap(), &requests[found]);
            found += 1;
        }
        prop_assert!(buffer.capacity() <= FRAME_BYTES_MAX + stream.len());
    }

    #[test]
    fn a_hostile_frame_whose_checksum_is_right_is_judged_by_what_it_says(
        request in any_request(), damage in any_damage(),
    ) {
        let mut bytes = damage.of(&request_frame(7, &request));
        if let Some((sum, summed)) = bytes.split_at_mut_checked(4) {
            sum.copy_from_slice(&crc32fast::hash(summed).to_le_bytes());
        }
        let mut buffer = BytesMut::from(&bytes[..]);
        let decoded = FrameDecoder::new(FRAME_BYTES_MAX).decode(&mut buffer);
        prop_assert!(buffer.capacity() <= FRAME_BYTES_MAX + bytes.len());
        if let Ok(Some(frame)) = decoded {
            check(frame.kind, &frame.body)?;
        }
    }

    #[test]
    fn a_damaged_hello_is_refused_or_says_what_can_be_said(
        token in prop::option::of("[a-z]{1,40}"), damage in any_damage(),
    ) {
        let token = token.map(|text| Token::new(text).unwrap());
        let encoded = |hello: &Hello| {
            let mut bytes = Vec::new();
            hello.encode(&mut bytes);
            bytes
        };
        let bytes = damage.of(&encoded(&Hello { token, ..samples::hello() }));
        if let Ok(hello) = Hello::decode(bytes.into()) {
            prop_assert_eq!(Hello::decode(encoded(&hello).into()).unwrap(), hello);
        }
    }

    #[test]
    fn a_damaged_control_message_is_an_error_or_another_one(
        message in prop::sample::select(control_samples::messages()), damage in any_damage(),
    ) {
        let bytes = Bytes::from(damage.of(&control::encode(message.1)));
        if let Ok(message) = control::decode(&bytes) {
            if let control::Kind::StartTask(start) = &message {
                let _either = AdminOperation::try_from(start);
            }
            // Compare bytes, because a damaged float may be NaN, which does not equal itself.
            let again = control::encode(message);
            prop_assert_eq!(control::encode(control::decode(&again).unwrap()), again);
        }
    }

    #[test]
    fn a_damaged_topology_is_an_error_or_a_sound_one(damage in any_damage()) {
        let bytes = damage.of(&encode_topology(&control_samples::topology()));
        if let Ok(topology) = decode_topology(&bytes) {
            prop_assert_eq!(decode_topology(&encode_topology(&topology)).unwrap(), topology);
        }
    }
}
