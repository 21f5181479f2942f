//! Property tests: every message decodes to itself, no matter how the stream is split.

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;

use super::golden::frame;
use super::samples::{any_request, any_response};
use crate::{FrameDecoder, Request, Response};
use ringkeep_base::error::{Detail, Error};

/// Encodes the body of a frame.
pub(super) fn body(encode: impl FnOnce(&mut Vec<u8>) -> Bytes) -> Bytes {
    let mut head = Vec::new();
    let tail = encode(&mut head);
    [&head[..], &tail[..]].concat().into()
}

fn detail_of(response: &Response) -> Option<String> {
    let Response::Failed(error) = response else {
        return None;
    };
    let detail: &Detail = Error::detail(error);
    Some(format!("{detail:?} {}", error.maybe_applied()))
}

proptest! {
    #[test]
    fn requests_survive(request in any_request()) {
        let body = body(|head| request.encode(head).clone());
        prop_assert_eq!(Request::decode(request.kind(), body).unwrap(), request);
    }

    #[test]
    fn responses_survive(response in any_response()) {
        let body = body(|head| response.encode(head).clone());
        let decoded = Response::decode(response.kind(), body).unwrap();
        prop_assert_eq!(format!("{decoded:?}"), format!("{response:?}"));
        prop_assert_eq!(detail_of(&decoded), detail_of(&response));
    }

    #[test]
    fn frames_survive_however_the_stream_is_cut(
        requests in proptest::collection::vec(any_request(), 1..8),
        cuts in proptest::collection::vec(1..200_usize, 1..40),
    ) {
        let stream: Vec<u8> = (0..).zip(&requests)
            .flat_map(|(id, request)| frame(request.kind(), id, |head| request.encode(head).clone()))
            .collect();
        let mut decoder = FrameDecoder::new(1 << 20);
        let mut buffer = BytesMut::new();
        let mut found = Vec::new();
        let mut rest = &stream[..];
        for cut in cuts.iter().cycle() {
            let (part, after) = rest.split_at(rest.len().min(*cut));
            buffer.extend_from_slice(part);
            rest = after;
            while let Some(frame) = decoder.decode(&mut buffer).unwrap() {
                prop_assert_eq!(frame.id, found.len() as u64);
                found.push(Request::decode(frame.kind, frame.body).unwrap());
            }
            if rest.is_empty() {
                break;
            }
        }
        prop_assert_eq!(found, requests);
    }
}
