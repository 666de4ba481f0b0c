//! Compares the messages and the stored values of this code with the bytes of the releases, in
//! `tests/samples`.
//!
//! A line there has the name of a format, and then `bytes` with a sample in hexadecimal, or `type`
//! with a description.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::examples;
use crate::service::own_types::decode_own;

/// The names of types are in no format. These have changed since their descriptions were recorded:
/// the end of the name of a format, the old name, and the new one.
const RENAMED: [(&str, &str, &str); 43] = [
    ("answer", "Answer:", "HelloAnswer:"),
    ("catalog", "Purpose:", "ReservationPurpose:"),
    ("catalog", "Stored(", "StoredCatalog("),
    ("catalog", "Origin:", "RestoreOrigin:"),
    ("catalog-change", "Change:", "CatalogChange:"),
    ("catalog-change", "Origin:", "RestoreOrigin:"),
    ("catalog-change", "Purpose:", "ReservationPurpose:"),
    ("checkup", "Lead:", "LeaderReport:"),
    ("checkup", "Standing:", "ReplicaReport:"),
    ("", "Fence:", "HostFence:"),
    ("mark", "Mark:", "ReplicaMetadata:"),
    ("note", "Answer:", "ItemResponse:"),
    ("note", "Question:", "ItemRequest:"),
    ("note", "Standing:", "DigestReport:"),
    ("note", "Verdict:", "ComparisonState:"),
    ("provisional", "Record:", "LossRecord:"),
    ("relay", "Question:", "ReadRequest:"),
    ("reply", "Lead:", "LeaderPosition:"),
    ("reply", "Stored:", "StoredReplica:"),
    ("request", "Request:", "RecoveryRequest:"),
    ("request", "Step:", "RecoveryStep:"),
    ("request", "Wanted:", "CopyRequest:"),
    ("service-header", "Header:", "SnapshotHeader:"),
    ("state-parts", "Mark:", "FilePrefix:"),
    ("", "About:", "HostMetadata:"),
    ("", "Action:", "RecoveryAction:"),
    ("", "Census:", "ClusterInventory:"),
    ("", "Fate:", "ListedState:"),
    ("", "Hold:", "RecoveryFreeze:"),
    ("", "Kept:", "StoredKey:"),
    ("", "Lacks:", "LossSummary:"),
    ("", "Lineup:", "StoredMembership:"),
    ("", "Offer:", "SpanDigest:"),
    ("", "Pausing:", "PauseRequest:"),
    ("", "Reach:", "LogExtent:"),
    ("", "Remarks:", "HeaderExtension:"),
    ("", "Roster:", "MemberList:"),
    ("", "RosterVersion:", "MemberListVersion:"),
    ("", "Seed:", "InitialSource:"),
    ("", "Sighting:", "ReplicaSummary:"),
    ("", "Supplement:", "UpgradeInfo:"),
    ("", "Terms:", "PeerSettings:"),
    ("", "Ticket:", "RpcId:"),
];

/// The description of the id of a host. That type is transparent, so it has none.
const HOST_ID: &str = " type ReplicaId(1)";

static LINES: LazyLock<String> = LazyLock::new(|| {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/samples");
    let files = ["c0cd8d3b.txt", "220a3bf7.txt", "09dc7a3e.txt", "added.txt"]
        .map(|it| fs::read_to_string(folder.join(it)).unwrap());
    RENAMED
        .iter()
        .fold(files.concat(), |lines, (format, old, new)| {
            lines.replace(
                &format!("{format} type {old}"),
                &format!("{format} type {new}"),
            )
        })
});

fn line(name: &str, bytes: &[u8]) -> String {
    let digits = Vec::from_iter(bytes.iter().map(|it| format!("{it:02x}")));
    format!("{name} bytes {}", digits.concat())
}

/// Returns the ends of the recorded lines with this beginning.
fn recorded(start: &str) -> impl Iterator<Item = &'static str> {
    LINES
        .lines()
        .filter(|it| !it.ends_with(HOST_ID))
        .filter_map(move |it| it.strip_prefix(start))
}

fn require(mut lines: BTreeSet<String>) {
    recorded("").for_each(|it| _ = lines.remove(it));
    assert!(
        lines.is_empty(),
        "a format has changed. Make sure that released hosts never get these values, and add them to tests/samples/added.txt:\n{}\n",
        Vec::from_iter(lines).join("\n")
    );
}

/// Returns whether the description of a type has all fields of an `old` one, in the same places.
fn extends(new: &str, old: &str) -> bool {
    // A tuple has only a length: `Name(3)`.
    fn tuple(shape: &str) -> Option<(&str, usize)> {
        let (name, length) = shape.strip_suffix(')')?.split_once('(')?;
        Some((name, length.parse().ok()?))
    }
    match (tuple(new), tuple(old)) {
        (Some((name, length)), Some((old_name, old_length))) => {
            name == old_name && length >= old_length
        }
        _ => new.starts_with(old),
    }
}

/// Checks that each recorded sample is decoded and encoded without a change, and that each variant
/// and each field has a sample.
pub(crate) fn pin<T: DeserializeOwned>(
    name: &str,
    encode: impl Fn(&T) -> Vec<u8>,
    decode: impl Fn(&[u8]) -> Option<T>,
) {
    for hex in recorded(&line(name, &[])) {
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let bytes = Vec::from_iter((0..hex.len()).step_by(2).map(byte));
        let again = decode(&bytes).map(|it| encode(&it));
        assert_eq!(
            again.as_ref(),
            Some(&bytes),
            "{name} no longer keeps {}",
            bytes.escape_ascii()
        );
    }
    let (values, shapes) = examples::of::<T>();
    for old in recorded(&format!("{name} type ")) {
        assert!(
            shapes.iter().any(|it| extends(it, old)),
            "{name} has lost `{old}`. Add new fields at the end"
        );
    }
    let shapes = shapes.iter().map(|it| format!("{name} type {it}"));
    require(
        values
            .iter()
            .map(|it| line(name, &encode(it)))
            .chain(shapes)
            .collect(),
    );
}

pub(crate) fn pin_json<T: Serialize + DeserializeOwned>(name: &str) {
    pin::<T>(
        name,
        |it| serde_json::to_vec(it).unwrap(),
        |it| serde_json::from_slice(it).ok(),
    );
}

pub(crate) fn pin_msgpack<T: Serialize + DeserializeOwned>(name: &str) {
    pin::<T>(
        name,
        |it| rmp_serde::to_vec(it).unwrap(),
        |it| decode_own(it).ok(),
    );
}

/// Checks that a format without serde has exactly these samples.
pub(crate) fn pin_bytes(name: &str, samples: &[impl AsRef<[u8]>]) {
    let lines = BTreeSet::from_iter(samples.iter().map(|it| line(name, it.as_ref())));
    let start = line(name, &[]);
    for hex in recorded(&start) {
        assert!(
            lines.contains(&format!("{start}{hex}")),
            "{name} no longer writes {hex}"
        );
    }
    require(lines);
}

/// Like [`pin_bytes`], for a format that begins with a kind. Each constant of the type `u8` in
/// `source` is a kind, and needs a sample.
pub(crate) fn pin_kinds(name: &str, samples: &[impl AsRef<[u8]>], source: &str) {
    pin_bytes(name, samples);
    let kinds = source.lines().filter_map(|it| {
        it.split_once(": u8 = ")?
            .1
            .strip_suffix(';')?
            .parse::<u8>()
            .ok()
    });
    for kind in kinds {
        assert!(
            samples.iter().any(|it| it.as_ref()[0] == kind),
            "{name} has no sample of the kind {kind}"
        );
    }
}

#[test]
fn each_type_that_is_decoded_has_samples() {
    /// Hosts neither store nor send the public ones, and `Time` is a part of a header.
    const OTHERS: [&str; 6] = [
        "Config",
        "Divergence",
        "GroupRecovery",
        "RecoveryOutcome",
        "RecoveryPlan",
        "Time",
    ];
    fn first_word(text: &str) -> Option<&str> {
        text.split(|it: char| !it.is_alphanumeric()).next()
    }
    let known = BTreeSet::from_iter(
        recorded("")
            .filter_map(|it| first_word(it.split_once(" type ")?.1))
            .chain(OTHERS),
    );
    let mut paths = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("src")];
    while let Some(path) = paths.pop() {
        let Ok(source) = fs::read_to_string(&path) else {
            paths.extend(fs::read_dir(path).unwrap().map(|it| it.unwrap().path()));
            continue;
        };
        let items = source
            .split("\n#[derive(")
            .skip(1)
            .filter_map(|it| it.split_once(")]"));
        // These are encoded as other types, so their names are in no description.
        let is_wrapper = |item: &str| {
            ["#[serde(transparent", "#[serde(from"]
                .iter()
                .any(|it| item.trim_start().starts_with(it))
        };
        for (_, item) in items.filter(|it| it.0.contains("Deserialize") && !is_wrapper(it.1)) {
            let mut words = item
                .split_whitespace()
                .skip_while(|it| !["struct", "enum"].contains(it));
            let name = words.nth(1).and_then(first_word).unwrap();
            assert!(
                known.contains(name),
                "`{name}` in {} is in no format with samples",
                path.display()
            );
        }
    }
}
