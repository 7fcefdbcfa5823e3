//! Tests of access to sealed logs and files, including attacks by a dishonest origin or relay.

use std::io::{Read, Write};

use proptest::prelude::*;
use vatra_model::change::LogSealing;
use vatra_model::pack::Packer;
use vatra_model::{Audience, LogId, MemberCode, Realm};

use crate::{
    LogKey, PLAIN_BYTES_MAX, Readers, SealedLog, SealedReader, SealedWriter, SealingKeys, UnwrapError, keys, public_key,
};

const LOG: LogId = LogId([7; 16]);

fn code(text: &str) -> MemberCode {
    text.parse().unwrap()
}

fn secret(member: MemberCode) -> [u8; 32] {
    member.padded().repeat(4).try_into().unwrap()
}

fn keys_of(member: &str) -> SealingKeys {
    SealingKeys::new([&secret(code(member))])
}

fn audience(members: &[&str]) -> Audience {
    members.iter().map(|member| code(member)).collect::<Vec<_>>().try_into().unwrap()
}

fn log(number: u64, members: &[&str]) -> SealedLog {
    let readers = Readers::with_keys(&audience(members), |member| Some(public_key(&secret(member))));
    SealedLog::new(LogKey::derive(&[1; 32], number), Realm::OPS, LOG, readers)
}

fn unwrap(reader: &str, log: &SealedLog, sealing: &LogSealing) -> Result<SealedLog, UnwrapError> {
    SealedLog::unwrap(&keys_of(reader), (Realm::OPS, LOG, log.audience_id()), code("UA"), sealing)
}

fn sealed_file(bytes: &[u8]) -> Vec<u8> {
    let mut writer = SealedWriter::new(Vec::new(), &public_key(&secret(code("LT"))), &[2; 32], &[3; 32]).unwrap();
    writer.write_all(bytes).unwrap();
    writer.finish().unwrap()
}

fn opened_file(reader: &str, file: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    SealedReader::new(file, &keys_of(reader), &[2; 32])?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[test]
fn hpke_suite_matches_rfc_9180_vector_a_2_1() {
    let key = |text: &str| <[u8; 32]>::try_from(hex::decode(text).unwrap()).unwrap();
    let recipient = key("4310ee97d88cc1f088a5576c77ab0cf5c3ac797f3d95139c6c84b5429c59662a");
    let ikm = key("909a9b35d3dc4713a5e72a4da274b55d3d3821a37e5d099e74a647db583a904b");
    let (enc, mut context) = keys::sender(&recipient, b"Ode on a Grecian Urn", &ikm).unwrap();
    assert_eq!(enc, key("1afa08d3dec047a643885163f1180476fa7ddb54c6a8029ea33f95796bf2ac4a"));
    assert_eq!(
        hex::encode(context.seal(b"Beauty is truth, truth beauty", b"Count-0").unwrap()),
        "1c5250d8034ec2b784ba2cfd69dbdb8af406cfe3ff938e131f0def8c8b60b4db21993c62ce81883d2dd1b51a28"
    );
}

#[test]
fn sealed_formats_match_golden_file() {
    let log = log(0, &["LT", "UA"]);
    let LogSealing { wraps, head } = log.sealing();
    let file = sealed_file(b"a bundle");
    let ends = [&file[..64], &file[file.len() - 16..]].concat();
    let actual = [log.audience_id().0.to_vec(), wraps, head, log.seal(&mut Packer::new(), b"a change"), ends];
    assert_eq!(actual.map(hex::encode)[..], include_str!("../golden/sealed-1.hex").lines().collect::<Vec<_>>());
}

#[test]
fn only_readers_open_log_and_size_hides_reader_count() {
    let (written, mut packer) = (log(0, &["LT", "UA"]), Packer::new());
    let read = unwrap("LT", &written, &written.sealing()).unwrap();
    let saved = read.save(&keys_of("LT")).unwrap();
    let sealed = written.seal(&mut packer, b"a change");
    let loaded = SealedLog::load(&keys_of("LT"), Realm::OPS, LOG, &saved).unwrap();
    assert_eq!(
        (loaded.readers(), &loaded.open(&mut packer, &sealed).unwrap()[..]),
        (written.readers(), &b"a change"[..])
    );
    assert_eq!(unwrap("PL", &written, &written.sealing()).err(), Some(UnwrapError::NoMatchingKey));
    let sizes = |log: SealedLog| (log.sealing().wraps.len(), log.sealing().head.len());
    assert_eq!(sizes(log(0, &["UA"])), sizes(log(0, &["EE", "LT", "NATO", "UA"])));
}

#[test]
fn ciphertext_is_bound_to_log_and_realm() {
    let (written, mut packer) = (log(0, &["LT", "UA"]), Packer::new());
    let sealed = written.seal(&mut packer, b"a change");
    for (realm, id) in [(Realm::OPS, LogId([8; 16])), (Realm([1; 8]), LOG)] {
        let copied =
            SealedLog::unwrap(&keys_of("LT"), (realm, id, written.audience_id()), code("UA"), &written.sealing());
        assert_eq!(copied.err(), Some(UnwrapError::NoMatchingKey));
        let same_key = SealedLog::new(LogKey::derive(&[1; 32], 0), realm, id, written.readers().clone());
        assert!(same_key.open(&mut packer, &sealed).is_err());
    }
}

#[test]
fn inconsistently_sealed_log_is_rejected_by_all_readers() {
    let (honest, other_key) = (log(0, &["EE", "LT", "UA"]), log(1, &["EE", "LT", "UA"]));
    let with_wraps = |wraps| LogSealing { wraps, ..honest.sealing() };
    let wrap = |log: &SealedLog, reader| log.save(&keys_of(reader)).unwrap()[..80].to_vec();
    let cases = [
        ("two keys for two readers", with_wraps([vec![1], wrap(&honest, "LT"), wrap(&other_key, "EE")].concat())),
        ("a reader without a wrap", with_wraps(log(0, &["EE", "LT"]).sealing().wraps)),
        ("a wrap for an undeclared reader", with_wraps(log(0, &["EE", "LT", "PL", "UA"]).sealing().wraps)),
        ("a second entry 0 with another key", other_key.sealing()),
        ("a second entry 0 with other readers", log(0, &["EE", "LT", "PL", "UA"]).sealing()),
    ];
    for (case, sealing) in cases {
        for reader in ["EE", "LT"] {
            assert_eq!(unwrap(reader, &honest, &sealing).err(), Some(UnwrapError::Inconsistent), "{case} at {reader}");
        }
    }
    let without_writer = log(0, &["EE", "LT"]);
    assert_eq!(unwrap("LT", &without_writer, &without_writer.sealing()).err(), Some(UnwrapError::Inconsistent));
}

#[test]
fn invalid_member_key_does_not_block_other_readers() {
    let small_order = std::array::from_fn(|index| u8::from(index == 0));
    let key = |member| Some(if member == code("PL") { small_order } else { public_key(&secret(member)) });
    let written = SealedLog::new(
        LogKey::derive(&[1; 32], 0),
        Realm::OPS,
        LOG,
        Readers::with_keys(&audience(&["LT", "PL", "UA"]), key),
    );
    assert_eq!(unwrap("LT", &written, &written.sealing()).unwrap().readers().key_of(code("PL")), None);
}

#[test]
fn file_opens_only_if_complete_and_for_recipient() {
    for length in [0, 65_532, 65_533, 140_000] {
        let bytes = vec![9; length];
        let file = sealed_file(&bytes);
        assert_eq!(opened_file("LT", &file).unwrap(), bytes);
        assert!(opened_file("PL", &file).is_err());
        assert!(opened_file("LT", &file[..file.len() - 65_552]).is_err(), "truncated by one chunk");
        assert!(opened_file("LT", &[&file[..], &[0]].concat()).is_err(), "extended by one byte");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn change_round_trips_and_tampering_is_detected(
        change in prop_oneof![0..2_000_usize, Just(PLAIN_BYTES_MAX)].prop_flat_map(|length| prop::collection::vec(any::<u8>(), length)),
        offset: prop::sample::Index,
    ) {
        let (log, mut packer) = (log(0, &["UA"]), Packer::new());
        let mut sealed = log.seal(&mut packer, &change);
        prop_assert!(sealed.len().is_power_of_two() && (256..=65_536).contains(&sealed.len()));
        prop_assert_eq!(log.open(&mut packer, &sealed), Ok(change));
        *offset.get_mut(&mut sealed) ^= 1;
        prop_assert!(log.open(&mut packer, &sealed).is_err());
    }
}
