//! Damaged heads and segments never cause a panic. The damage is sealed again, as anyone could do without a secret.

use bytes::Bytes;
use proptest::prelude::{prop_assert, proptest};

use crate::envelope::{HEAD, Secrets, with_checksum};
use crate::layout;
use crate::seal::{compress, decompress};
use crate::segment::{FRAME_BYTES_MAX, LENGTH_BYTES, open_frame, seal_frame};
use crate::tests::{Fixture, full_head, put};
use crate::{Change, Head};
use ringkeep_fuzzing::any_damage;

/// Runs a test on an archive with one small segment.
fn with_archive(test: impl AsyncFnOnce(Fixture)) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let fixture = Fixture::new(1).await;
        let changes = [("a", put("1")), ("b", Change::Delete), ("c", put("22"))];
        fixture.commit(&changes).await;
        test(fixture).await;
    });
}

proptest! {
    #[test]
    fn damaged_fields_of_a_head_never_panic(damage in any_damage()) {
        with_archive(async |fixture| {
            let stored = Head::clone(&fixture.head());
            let key = stored.ledger.key().unwrap().clone();
            let head = Head { runs: stored.runs, ledger: stored.ledger, ..full_head() };
            if let Ok(head) = layout::decode(damage.of(&layout::encode(&head)).into(), &key, 1) {
                head.rewound(0);
                let _any_result = head.clone().follow(&head, u64::MAX, 0);
                let _any_result = fixture.read(&head.into()).await;
            }
        });
    }

    #[test]
    fn a_damaged_envelope_is_refused_even_with_a_right_checksum(damage in any_damage()) {
        with_archive(async |fixture| {
            let intact = fixture.objects.contents()[HEAD].clone();
            let damaged = with_checksum(damage.of(&intact[..intact.len() - 32]));
            assert_eq!(Secrets::new(None).open(&damaged, 1).is_ok(), damaged == intact);
        });
    }

    #[test]
    fn damaged_entries_never_panic(damage in any_damage()) {
        with_archive(async |fixture| {
            let mut head = Head::clone(&fixture.head());
            let mut segment = head.runs[0].segments[0];
            let name = segment.id.name();
            let cipher = head.runs[0].key.cipher(&name);
            let frame = open_frame(&cipher, 0, &fixture.objects.contents()[&name][LENGTH_BYTES..]);
            let mut forged = Vec::new();
            seal_frame(&cipher, compress(&damage.of(&frame.unwrap())), &mut forged).unwrap();
            segment.bytes = forged.len() as u64;
            head.runs[0].segments = [segment].into();
            fixture.objects.overwrite(&name, Bytes::from(forged));
            let _any_result = fixture.read(&head.into()).await;
        });
    }

    #[test]
    fn damaged_compression_stays_within_its_limit(damage in any_damage()) {
        let plain = decompress(&damage.of(&compress(&[7; 5_000])), FRAME_BYTES_MAX);
        prop_assert!(plain.is_none_or(|plain| plain.len() <= FRAME_BYTES_MAX));
    }
}
