//! Tests of access to content keys and files, including attacks by a dishonest origin or relay.

use std::collections::BTreeMap;
use std::io::{Read, Write};

use hpke::kem::XWing;
use hpke::{Deserializable, Kem, Serializable};
use proptest::prelude::*;
use vatra_protocol::charter::{
    Charter, CharterEpoch, CharterMember, MemberRole, SealingPublicKey, SignedEpoch,
};
use vatra_protocol::control::KeyAnnouncement;
use vatra_protocol::limits::MEMBERS_MAX;
use vatra_protocol::pack::Packer;
use vatra_protocol::{
    Audience, Class, Entry, EntryDraft, EntryHash, Hlc, LogId, MemberCode, Realm, Secret, Seq,
};
use zeroize::Zeroizing;

use crate::{
    ContentKey, OpenError, PLAIN_BYTES_MAX, Readers, SealedReader, SealedWriter, SealingKeys,
    SettingsKey, UnwrapError, keys, passphrase, public_key,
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
    members
        .iter()
        .map(|member| code(member))
        .collect::<Vec<_>>()
        .try_into()
        .unwrap()
}

fn readers(members: &[&str]) -> Readers {
    Readers::with_keys(&audience(members), |member| {
        Some(public_key(&secret(member)))
    })
}

fn charter(members: &[&str]) -> Charter {
    let root = |member| Secret::from_seed(&secret(code(member)));
    let listed = members.iter().map(|member| CharterMember {
        code: code(member),
        name: format!("Centre {member}"),
        role: MemberRole::Member,
        root: root(member).root_key(),
        sealing: public_key(&secret(code(member))),
        addresses: Vec::new(),
    });
    let epoch = CharterEpoch {
        epoch: 1,
        previous: [0; 32],
        federation: "test".to_owned(),
        members: listed.collect(),
        revocations: Vec::new(),
        cutoffs: Vec::new(),
        groups: Default::default(),
        retention: None,
        grace_seconds: None,
        erasures: Default::default(),
        extensions: Default::default(),
        quota: Default::default(),
    };

    let mut signed = SignedEpoch::draft(epoch).unwrap();
    for member in members {
        signed.sign(&root(member));
    }
    Charter::from_first_epoch(signed).unwrap()
}

/// Returns a key whose secret depends only on `number`, as a dishonest origin could choose it.
fn key(number: u8, members: &[&str]) -> ContentKey {
    ContentKey::new(Zeroizing::new([number; 32]), LOG, Seq(1), readers(members))
}

/// Signs an entry that names `key` and contains `announcement`.
fn entry(key: &ContentKey, announcement: &KeyAnnouncement) -> Entry {
    let realm = key.realm();
    let key = Some(key.reference());
    let prev = EntryHash([1; 32]);
    let draft = EntryDraft {
        realm,
        log: LOG,
        seq: Seq(1),
        prev,
        hlc: Hlc(1),
        class: Class::Flash,
        key,
    };

    Entry::sign(
        &draft,
        announcement.to_changes(),
        &Secret::from_seed(&[1; 32]),
    )
    .unwrap()
    .into_entry()
}

fn unwrap(
    reader: &str,
    key: &ContentKey,
    announcement: &KeyAnnouncement,
) -> Result<ContentKey, UnwrapError> {
    ContentKey::unwrap(&keys_of(reader), &entry(key, announcement), code("UA"))
}

fn sealed_file(bytes: &[u8]) -> Vec<u8> {
    let mut writer = SealedWriter::new(
        Vec::new(),
        &public_key(&secret(code("LT"))),
        &[2; 32],
        &[3; 32],
    )
    .unwrap();
    writer.write_all(bytes).unwrap();
    writer.finish().unwrap()
}

fn opened_file(reader: &str, file: &[u8]) -> std::io::Result<Vec<u8>> {
    let without_keys = SealedReader::new(file, &SealingKeys::new([]), &[2; 32]);
    assert!(without_keys.is_err(), "the file opens without a key");

    let mut bytes = Vec::new();
    SealedReader::new(file, &keys_of(reader), &[2; 32])?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[test]
fn kem_matches_the_published_x_wing_vectors() {
    let lines = include_str!("../golden/x-wing-vectors.txt")
        .lines()
        .filter(|line| !line.starts_with('#'));
    let fields = Vec::from_iter(lines.filter_map(|line| hex::decode(line.split_once(' ')?.1).ok()));
    let (vectors, []) = fields.as_chunks() else {
        panic!("a vector has five fields")
    };
    assert_eq!(vectors.len(), 3);

    for [seed, randomness, public, ciphertext, shared] in vectors {
        assert_eq!(
            public_key(seed[..].try_into().unwrap()).as_bytes()[..],
            public[..]
        );

        let recipient = <XWing as Kem>::PublicKey::from_bytes(public).unwrap();
        let (sent, enc) =
            XWing::encap_with_rng(&recipient, None, &mut keys::Ikm(randomness)).unwrap();
        let received =
            XWing::decap(&Deserializable::from_bytes(seed).unwrap(), None, &enc).unwrap();
        assert_eq!(
            [&enc.to_bytes()[..], &sent.0[..], &received.0[..]],
            [&ciphertext[..], shared, shared]
        );
    }
}

#[test]
fn announcement_for_the_largest_audience_fits_one_entry() {
    let names = Vec::from_iter(
        (1..MEMBERS_MAX)
            .map(|number| format!("M{number}"))
            .chain(["UA".to_owned()]),
    );
    let written = key(0, &Vec::from_iter(names.iter().map(String::as_str)));
    let announcement = written.announcement();
    assert_eq!(announcement.to_changes().len(), 3);
    assert!(
        written
            .readers()
            .announcement_bytes()
            .checked_sub(announcement.encode().len())
            .is_some_and(|spare| spare < 64)
    );
    assert_eq!(
        unwrap("M63", &written, &announcement).unwrap().readers(),
        written.readers()
    );
}

#[test]
fn sealed_formats_match_golden_file() {
    let key = ContentKey::derive(&[1; 32], LOG, Seq(1), readers(&["LT", "UA"]));
    let KeyAnnouncement { wraps, head } = key.announcement();
    let file = sealed_file(b"a bundle");
    let change = key.seal(&mut Packer::new(), b"a change");
    let actual: [(&str, &[u8]); 14] = [
        ("sealing_seed_lt", &secret(code("LT"))),
        ("sealing_seed_ua", &secret(code("UA"))),
        ("content_seed", &[1; 32]),
        ("log", &LOG.0),
        ("change", b"a change"),
        ("founding_hash", &[2; 32]),
        ("bundle_randomness", &[3; 32]),
        ("bundle", b"a bundle"),
        ("key_id", &key.reference().id.0),
        ("wraps", &wraps),
        ("head", &head),
        ("sealed_change", &change),
        ("sealed_bundle_start", &file[..64]),
        ("sealed_bundle_end", &file[file.len() - 16..]),
    ];

    let actual = actual.map(|(name, bytes)| format!("{name} = {}", hex::encode(bytes)));
    let lines = include_str!("../golden/sealing-vector.txt").lines();
    let expected = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    assert_eq!(actual[..], Vec::from_iter(expected));
}

#[test]
fn later_forms_are_told_apart_from_tampering() {
    let key = key(0, &["LT", "UA"]);
    let mut suite = key.announcement();
    let mut head = suite.clone();
    suite.wraps[0] += 1;
    head.head[0] += 1;
    for announcement in [suite, head] {
        let error = unwrap("LT", &key, &announcement).err();
        assert_eq!(error, Some(UnwrapError::Newer));
    }

    let mut packer = Packer::new();
    let mut form = key.seal(&mut packer, b"a change");
    form[0] += 1;
    for sealed in [form, key.seal_packed(&[99, 1])] {
        assert_eq!(key.open(&mut packer, &sealed), Err(OpenError::Newer));
    }

    let mut file = sealed_file(b"a bundle");
    file[8] = 3;
    let error = opened_file("LT", &file).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::Unsupported);
    assert!(error.to_string().contains("with version 3"), "{error}");
}

#[test]
fn only_readers_unwrap_key_and_size_hides_reader_count() {
    let written = key(0, &["LT", "UA"]);
    let mut packer = Packer::new();
    let saved = unwrap("LT", &written, &written.announcement())
        .unwrap()
        .save(&keys_of("LT"))
        .unwrap();

    let sealed = written.seal(&mut packer, b"a change");
    let loaded = ContentKey::load(&keys_of("LT"), &saved).unwrap();
    assert_eq!(
        (
            loaded.reference(),
            loaded.readers(),
            &loaded.open(&mut packer, &sealed).unwrap()[..]
        ),
        (written.reference(), written.readers(), &b"a change"[..])
    );
    assert!(ContentKey::load(&keys_of("UA"), &saved).is_none());
    assert_eq!(
        unwrap("PL", &written, &written.announcement()).err(),
        Some(UnwrapError::NoMatchingKey)
    );

    let sizes = |key: ContentKey| {
        (
            key.announcement().encode().len(),
            key.save(&keys_of("UA")).unwrap().len(),
        )
    };
    assert_eq!(
        sizes(key(0, &["UA"])),
        sizes(key(0, &["EE", "LT", "NATO", "UA"]))
    );
}

#[test]
fn key_is_bound_to_log_sequence_number_and_realm() {
    let written = key(0, &["LT", "UA"]);
    let moves: [fn(&mut Entry); 3] = [
        |entry| entry.header.log = LogId([8; 16]),
        |entry| entry.header.seq = Seq(2),
        |entry| entry.header.realm = Realm([1; 8]),
    ];
    for relocate in moves {
        let mut copied = entry(&written, &written.announcement());
        relocate(&mut copied);
        assert_eq!(
            ContentKey::unwrap(&keys_of("LT"), &copied, code("UA")).err(),
            Some(UnwrapError::NoMatchingKey)
        );
    }

    let sealed = written.seal(&mut Packer::new(), b"a change");
    let elsewhere = ContentKey::new(
        Zeroizing::new([0; 32]),
        LogId([8; 16]),
        Seq(1),
        written.readers().clone(),
    );
    assert!(elsewhere.open(&mut Packer::new(), &sealed).is_err());
    assert_ne!(elsewhere.reference().id, written.reference().id);
}

#[test]
fn same_seed_and_location_give_each_audience_its_own_key() {
    let [first, second] = [["LT", "UA"], ["PL", "UA"]]
        .map(|to| ContentKey::derive(&[1; 32], LOG, Seq(1), readers(&to)));
    assert!(
        second
            .open(
                &mut Packer::new(),
                &first.seal(&mut Packer::new(), b"a change")
            )
            .is_err()
    );
}

#[test]
fn inconsistent_announcement_is_rejected_by_all_readers() {
    let honest = key(0, &["EE", "LT", "UA"]);
    let other_key = key(1, &["EE", "LT", "UA"]);
    let with_wraps = |wraps| KeyAnnouncement {
        wraps,
        ..honest.announcement()
    };

    let wrap = |key: &ContentKey, reader| key.wrap(&public_key(&secret(code(reader))), 0).unwrap();
    let cases = [
        (
            "two keys for two readers",
            with_wraps([vec![2], wrap(&honest, "LT"), wrap(&other_key, "EE")].concat()),
        ),
        (
            "a reader without a wrap",
            with_wraps(key(0, &["EE", "LT"]).announcement().wraps),
        ),
        (
            "a wrap for an undeclared reader",
            with_wraps(key(0, &["EE", "LT", "PL", "UA"]).announcement().wraps),
        ),
        (
            "a second announcement with another key",
            other_key.announcement(),
        ),
        (
            "a second announcement with other readers",
            key(0, &["EE", "LT", "PL", "UA"]).announcement(),
        ),
    ];
    for (case, announcement) in cases {
        for reader in ["EE", "LT"] {
            let error = unwrap(reader, &honest, &announcement).err();
            assert_eq!(error, Some(UnwrapError::Inconsistent), "{case} at {reader}");
        }
    }

    let without_writer = key(0, &["EE", "LT"]);
    assert_eq!(
        unwrap("LT", &without_writer, &without_writer.announcement()).err(),
        Some(UnwrapError::Inconsistent)
    );
}

#[test]
fn invalid_member_key_does_not_block_other_readers() {
    // The coefficients of the second key are not reduced modulo 3329.
    for invalid in [[0; _], [0xff; _]].map(SealingPublicKey::new) {
        let key = |member| {
            Some(if member == code("PL") {
                invalid.clone()
            } else {
                public_key(&secret(member))
            })
        };
        let readers = Readers::with_keys(&audience(&["LT", "PL", "UA"]), key);
        let written = ContentKey::derive(&[1; 32], LOG, Seq(1), readers);
        assert_eq!(
            unwrap("LT", &written, &written.announcement())
                .unwrap()
                .readers()
                .key_of(code("PL")),
            None
        );
    }
}

#[test]
fn file_opens_only_if_complete_and_for_recipient() {
    for length in [0, 65_532, 65_533, 140_000] {
        let bytes = vec![9; length];
        let file = sealed_file(&bytes);
        assert_eq!(opened_file("LT", &file).unwrap(), bytes);
        assert!(opened_file("PL", &file).is_err());
        assert!(
            opened_file("LT", &file[..file.len() - 65_552]).is_err(),
            "truncated by one chunk"
        );
        assert!(
            opened_file("LT", &[&file[..], &[0]].concat()).is_err(),
            "extended by one byte"
        );
    }
}

#[test]
fn joint_key_depends_on_every_key_but_not_on_their_order() {
    let joint = |secrets: &[[u8; 32]]| SealingKeys::new(secrets).joint_key().map(|(_, keys)| keys);
    let [old, new] = [[1; 32], [2; 32]];

    assert_eq!(joint(&[]), None);
    assert_eq!(joint(&[old, new]), joint(&[new, old]));
    assert_ne!(joint(&[old, new]), joint(&[old]));
    assert_ne!(joint(&[old, new]), joint(&[new]));
    assert_ne!(joint(&[old]), Some(SealingKeys::new([&old])));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn change_round_trips_and_tampering_is_detected(
        change in prop_oneof![0..2_000_usize, 49_000..49_200_usize, Just(PLAIN_BYTES_MAX)].prop_flat_map(|length| prop::collection::vec(any::<u8>(), length)),
        offset: prop::sample::Index,
    ) {
        let key = key(0, &["UA"]);
        let mut packer = Packer::new();
        let mut sealed = key.seal(&mut packer, &change);
        let is_padded = sealed.len().is_power_of_two() || sealed.len() == 49_152;
        prop_assert!(is_padded && (256..=65_536).contains(&sealed.len()));
        prop_assert_eq!(key.open(&mut packer, &sealed), Ok(change));
        *offset.get_mut(&mut sealed) ^= 1;
        prop_assert!(key.open(&mut packer, &sealed).is_err());
    }
}

#[test]
fn rows_and_masks_depend_on_the_content_key() {
    let own = key(1, &["UA"]);
    let other = key(2, &["UA"]);

    let sealed = own.seal_row(b"title");
    assert_eq!(own.open_row(&sealed).unwrap(), b"title");
    assert!(other.open_row(&sealed).is_err());

    assert_ne!(own.mask(b"field"), other.mask(b"field"));
    assert_ne!(own.mask(b"field"), own.mask(b"other field"));
}

#[test]
fn charter_gives_no_key_to_withheld_or_unlisted_members() {
    let charter = charter(&["LT", "PL", "UA"]);
    let audience = audience(&["EE", "LT", "PL", "UA"]);
    let readers = Readers::from_charter(&audience, &charter, &[code("PL")]);

    let expected = ["LT", "UA"].map(|member| public_key(&secret(code(member))).id());
    assert_eq!(Vec::from_iter(readers.keys().copied()), expected);
    assert_eq!(readers.key_of(code("UA")), Some(&expected[1]));
    assert_eq!(readers.without_key(&charter), [code("EE"), code("PL")]);
}

#[test]
fn member_whose_wrap_is_for_a_foreign_key_counts_as_without_key() {
    let own_key = public_key(&secret(code("UA")));
    let readers = Readers::with_keys(&audience(&["LT", "UA"]), |_| Some(own_key.clone()));

    assert_eq!(readers.without_key(&charter(&["LT", "UA"])), [code("LT")]);
}

#[test]
fn settings_open_and_verify_only_with_their_key() {
    let own = SettingsKey::derive(&[1; 32]);
    let other = SettingsKey::derive(&[2; 32]);

    let sealed = own.seal(b"password");
    assert_eq!(own.open(&sealed).unwrap(), b"password");
    assert_eq!(other.open(&sealed), Err(OpenError::Unreadable));

    let tag = own.tag(b"sink");
    assert!(own.verifies(b"sink", &tag));
    assert!(!own.verifies(b"other sink", &tag));
    assert!(!own.verifies(b"sink", &tag[..16]));
    assert!(!other.verifies(b"sink", &tag));
}

#[test]
fn each_sealing_key_has_the_settings_key_of_its_secret() {
    let secrets = [[1; 32], [2; 32]];
    let keys = BTreeMap::from_iter(SealingKeys::new(&secrets).settings_keys());

    for secret in secrets {
        let tag = SettingsKey::derive(&secret).tag(b"sink");
        assert!(keys[&public_key(&secret).id()].verifies(b"sink", &tag));
    }
}

/// The secret `[7; 32]` under the passphrase "correct horse" and the salt `[2; 16]`, computed with OpenSSL.
const ENCRYPTED_SECRET: &str = "02020202020202020202020202020202010b378aea615eb8359ee4d0fd\
    d6b0b8e6c9565accca24cc06eee8603e1ee36ff504ae07102f3c59f016882285a0affc904c600edc808d330e15ae330c";

// Deriving a key from a passphrase is slow by design, so each of these tests does it once.
#[test]
fn passphrase_encryption_matches_the_specification() {
    let encrypted = passphrase::encrypt(&[7; 32], "correct horse", &[2; 16]);
    assert_eq!(hex::encode(encrypted), ENCRYPTED_SECRET);
}

#[test]
fn passphrase_decrypts_its_secret() {
    let encrypted = hex::decode(ENCRYPTED_SECRET).unwrap();
    let decrypted = passphrase::decrypt(&encrypted, "correct horse");
    assert_eq!(decrypted, Some([7; 32]));
}
