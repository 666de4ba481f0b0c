//! Each body is refused, or arrives unchanged.

use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;

use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, RngSeed};
use serde::Deserialize;

use super::*;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Pay {
        #[serde(alias = "sum")]
        amount: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        note: Option<String>,
    },
}

impl Format {
    /// Has the steps of [`Encoded::decode`], without its waiting.
    fn decode<T: Serialize + DeserializeOwned>(self, bytes: &[u8]) -> Result<T, String> {
        let notes = Notes::new(usize::MAX);
        let value = self.parse(bytes, &notes)?;
        self.check(bytes, &value, notes.risk.get()).map(|()| value)
    }
}

fn decode<T: Serialize + DeserializeOwned>(text: &str) -> Result<T, String> {
    Format::Json.decode(text.as_bytes())
}

#[test]
fn an_error_names_a_comment_or_a_trailing_comma() {
    #[derive(Debug, Serialize, Deserialize)]
    enum Command {
        Add(Vec<String>),
    }
    for (text, cause) in [
        (r#"{"Add": [],}"#, "trailing comma"),
        ("{\"Add\": [\"é\",\r\n ]}", "trailing comma"),
        ("{\"Add\": []},\n", "trailing comma"),
        ("// why\n{\"Add\": []}", "comment"),
        ("\u{feff}{\n\"Add\": [] # why\n}", "comment"),
        (r#"{"Add": /* why */ []}"#, "comment"),
        (r#"{/* why */ "Add": []}"#, "comment"),
        (r#"{"Add": ["//"]} // why"#, "comment"),
        ("{'Add': []}", "single quotes"),
        (r#"{"Add": ["\#"]}"#, "invalid escape"),
        (r#"{"Add": ["//,]", x]}"#, "expected value"),
    ] {
        let error = decode::<Command>(text).unwrap_err();
        assert!(error.contains(cause), "{text}: {error}");
    }
}

#[test]
fn an_unknown_field_is_refused_also_inside_a_tag() {
    let known = r#"{"type": "Pay", "sum": 5, "note": null}"#;
    assert!(decode::<Tagged>(known).is_ok());
    let unknown = r#"[{"type": "Pay", "sum": 5, "nose": "x"}]"#;
    assert_eq!(
        decode::<Vec<Tagged>>(unknown).unwrap_err(),
        "unknown field `nose`"
    );
}

#[test]
fn deep_values_and_further_bytes_are_refused() {
    assert!(decode::<serde_json::Value>(&"[".repeat(100_000)).is_err());
    assert!(decode::<u8>("1 2").is_err());
    assert_eq!(decode::<u8>("\u{feff}1\r\n"), Ok(1));
    for bytes in [
        vec![0x91; 100_000],
        vec![1, 2],
        vec![0xdb, 0xff, 0xff, 0xff, 0xff],
    ] {
        assert!(
            Format::MessagePack
                .decode::<serde_json::Value>(&bytes)
                .is_err()
        );
    }
}

#[derive(Serialize, Deserialize)]
enum Filter {
    All,
    Not(Box<Self>),
    Named { inner: Box<Self> },
    Pair(u8, Box<Self>),
    Maybe(Option<Wrapped>),
    Any(Vec<Self>),
}

#[derive(Serialize, Deserialize)]
struct Wrapped(Box<Filter>);

#[test]
fn each_kind_of_variant_is_one_level() {
    let levels: [(&[u8], usize); 6] = [
        (b"\x81\xa3Not", 128),
        (b"\xde\0\x01\x01", 128),
        (b"\x81\xa5Named\x81\xa5inner", 128),
        (b"\x81\xa4Pair\x92\0", 128),
        (b"\x81\xa5Maybe", 128),
        (b"\x81\xa3Any\x91", 64),
    ];
    for (level, max) in levels {
        let error = |count| {
            let bytes = [&level.repeat(count), &b"\xa3All"[..]].concat();
            Format::MessagePack.decode::<Filter>(&bytes).err()
        };
        assert_eq!(error(max), None);
        let too_deep = Some("the value has more than 128 levels".to_owned());
        assert_eq!(error(max + 1), too_deep);
        assert_eq!(error(200_000), too_deep);
    }
    assert!(decode::<Filter>(&r#"{"Not":"#.repeat(200_000)).is_err());
}

/// A recursive type with each representation of serde.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Node {
    Price(f64),
    Small(f32),
    Number(i64),
    Text(String),
    List(Vec<Self>),
    Fields { inner: Box<Self>, count: Option<u8> },
    Internal(Box<Internal>),
    Adjacent(Box<Adjacent>),
    Untagged(Box<Untagged>),
    Flat(Box<Flat>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Internal {
    Stop,
    Buy { item: Item, limit: Option<u8> },
    Label { labels: HashSet<u8>, inner: Node },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", content = "content")]
enum Adjacent {
    One(Item),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Item(Item),
    Many(Vec<Item>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Flat {
    limit: u8,
    #[serde(flatten)]
    item: Item,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Item {
    inner: Node,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    count: Option<u8>,
}

fn node() -> impl Strategy<Value = Node> {
    use proptest::num::{f32, f64};
    let leaf = prop_oneof![
        (f64::NORMAL | f64::SUBNORMAL | f64::POSITIVE | f64::NEGATIVE).prop_map(Node::Price),
        (0.0..1000.0).prop_map(Node::Price),
        f32::NORMAL.prop_map(Node::Small),
        any::<i64>().prop_map(Node::Number),
        ".{0,5}".prop_map(Node::Text),
        Just(Node::Internal(Internal::Stop.into())),
    ];
    leaf.prop_recursive(5, 24, 3, |inner| {
        let parts = (
            0..8_u8,
            inner.clone(),
            any::<Option<u8>>(),
            any::<[u8; 6]>(),
        );
        let wrapped = parts.prop_map(|(choice, inner, count, labels)| {
            let item = Item { inner, count };
            match choice {
                0 => Node::Fields {
                    inner: item.inner.into(),
                    count,
                },
                1 => Node::Internal(Internal::Buy { item, limit: count }.into()),
                2 => Node::Internal(
                    Internal::Label {
                        labels: labels.into(),
                        inner: item.inner,
                    }
                    .into(),
                ),
                3 => Node::Adjacent(Adjacent::One(item).into()),
                4 => Node::Untagged(Untagged::Item(item).into()),
                5 => Node::Untagged(Untagged::Many(vec![item]).into()),
                _ => Node::Flat(
                    Flat {
                        limit: labels[0],
                        item,
                    }
                    .into(),
                ),
            }
        });
        prop_oneof![3 => wrapped, 1 => prop::collection::vec(inner, 0..4).prop_map(Node::List)]
    })
}

fn format() -> impl Strategy<Value = Format> {
    prop_oneof![Just(Format::Json), Just(Format::MessagePack)]
}

/// Calls `visit` with the entries of each map.
fn each_map(value: &mut Value, visit: &mut impl FnMut(&mut Vec<(Value, Value)>)) {
    if let Value::Map(entries) = value {
        entries.iter_mut().for_each(|it| each_map(&mut it.1, visit));
        visit(entries);
    } else if let Value::Array(parts) = value {
        parts.iter_mut().for_each(|it| each_map(it, visit));
    }
}

/// Returns the body of `value`, with a change in one of its maps.
fn changed(
    format: Format,
    value: &Node,
    at: Index,
    mut change: impl FnMut(&mut Vec<(Value, Value)>),
) -> Vec<u8> {
    let (mut tree, mut count) = (format.tree(&format.encode(value).unwrap()).unwrap(), 0);
    each_map(&mut tree, &mut |_| count += 1);
    let mut is_chosen = (0..count).map(|it| it == at.index(count));
    each_map(&mut tree, &mut |entries| {
        if is_chosen.next() == Some(true) {
            change(entries);
        }
    });
    format.encode(&tree).unwrap()
}

/// Returns the names of all fields with the value 77.
fn marked(format: Format, bytes: &[u8]) -> Vec<String> {
    let mut names = Vec::new();
    each_map(&mut format.tree(bytes).unwrap(), &mut |entries| {
        let marked = entries.iter().filter(|it| it.1.as_u64() == Some(77));
        names.extend(marked.map(|it| it.0.to_string()));
    });
    names.sort();
    names
}

proptest! {
    #![proptest_config(Config { cases: 1000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn a_correct_body_arrives_unchanged(format in format(), value in node()) {
        prop_assert_eq!(format.decode(&format.encode(&value).unwrap()), Ok(value));
    }

    /// The name can be unknown, repeated, right, or right only at another level.
    #[test]
    fn a_further_field_is_refused_or_arrives(
        format in format(),
        value in node(),
        at: Index,
        name in prop::sample::select(&["count", "limit", "inner", "labels", "type", "Number", "other"][..]),
    ) {
        let body = changed(format, &value, at, |it| it.push((name.into(), 77.into())));
        if let Ok(decoded) = format.decode::<Node>(&body) {
            prop_assert_eq!(marked(format, &format.encode(&decoded).unwrap()), marked(format, &body));
        }
    }

    #[test]
    fn the_order_of_fields_makes_no_difference(format in format(), value in node(), at: Index) {
        prop_assert_eq!(format.decode(&changed(format, &value, at, |it| it.reverse())), Ok(value));
    }

    #[test]
    fn a_damaged_body_is_refused_or_loses_no_field(format in format(), value in node(), at: Index, byte: u8) {
        let mut body = format.encode(&value).unwrap();
        *at.get_mut(&mut body) = byte;
        let fields = |bytes: &[u8]| {
            let mut count = 0;
            each_map(&mut format.tree(bytes).unwrap(), &mut |it| count += it.iter().filter(|it| !it.1.is_nil()).count());
            count
        };
        if let Ok(decoded) = format.decode::<Node>(&body) {
            prop_assert!(fields(&format.encode(&decoded).unwrap()) >= fields(&body));
        }
    }
}

#[test]
fn a_value_that_would_be_lost_is_refused() {
    let twice = decode::<BTreeMap<String, u8>>(r#"{"a": 1, "a": 2}"#);
    assert_eq!(twice.unwrap_err(), "the key `a` appears twice");
    for format in [Format::Json, Format::MessagePack] {
        let number = serde_json::json!({ "Small": 1e300 });
        let inside = serde_json::json!({ "Flat": { "limit": 1, "inner": number } });
        for body in [number, inside] {
            assert!(
                format
                    .decode::<Node>(&format.encode(&body).unwrap())
                    .is_err()
            );
        }
    }
    let nan = Format::MessagePack.encode(&[f64::NAN]).unwrap();
    assert!(
        Format::MessagePack
            .decode::<serde_json::Value>(&nan)
            .is_err()
    );
    let beside = decode::<Node>(r#"{"Number": 5, "note": "rent"}"#).unwrap_err();
    assert!(beside.contains("the only field"), "{beside}");
}

#[test]
fn many_known_suspects_neither_hide_an_unknown_field_nor_are_refused() {
    let known = r#"{"type": "Pay", "sum": 5, "note": null},"#.repeat(500);
    let list =
        |last| decode::<Vec<Tagged>>(&format!(r#"[{known} {{"type": "Pay", "sum": 5{last}}}]"#));
    assert_eq!(list("").unwrap().len(), 501);
    assert_eq!(list(r#", "nose": 1"#).unwrap_err(), "unknown field `nose`");

    let entries =
        Vec::from_iter((0..500).map(|it| format!(r#""::A:{it}": {{"type": "Pay", "sum": 5}}"#)));
    let map = decode::<BTreeMap<IpAddr, Tagged>>(&format!("{{{}}}", entries.join(",")));
    assert_eq!(map.unwrap().len(), 500);
}

#[tokio::test]
async fn the_memory_of_a_value_counts_and_not_only_its_bytes() {
    #[derive(Serialize, Deserialize)]
    struct Small {
        a: u8,
    }
    let (limits, memory) = (Limits::default(), Memory::new(256 << 20));
    let body = async |count| {
        let text = serde_json::to_string(&vec![serde_json::json!({ "a": 0 }); count]).unwrap();
        Encoded::read(Format::Json, text.into(), &limits, Some(&memory))
            .await
            .unwrap()
    };
    let (large, medium) = (body(120_000).await, body(30_000).await);
    let failure = async |body: &Encoded| {
        body.decode::<serde_json::Value>()
            .await
            .err()
            .map(|it| it.kind())
    };
    assert_eq!(failure(&large).await, Some(ErrorKind::TooLarge));
    assert!(large.decode::<Vec<Small>>().await.is_ok());
    let first = medium.decode::<serde_json::Value>().await.unwrap();
    assert_eq!(failure(&medium).await, Some(ErrorKind::Unavailable));
    drop(first);
    assert_eq!(failure(&medium).await, None);
}
