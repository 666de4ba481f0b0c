//! Files as people save them, and exports that come back unchanged.

use std::io::Read as _;

use super::{Format, Writer};
use crate::Failure;

fn read(format: Format, bytes: &[u8]) -> Result<Vec<(String, String)>, Failure> {
    let input = Box::new(std::io::Cursor::new(bytes.to_vec()));
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let rows = super::rows(format, input)?;
    let rows = rows.map(|row| row.map(|row| (text(row.key), text(row.value))));
    rows.collect()
}

/// Returns the same text with the different encodings and line ends that programs use when they
/// save a file.
fn variants(text: &str) -> Vec<Vec<u8>> {
    let units = || text.encode_utf16();
    let little: Vec<u8> = units().flat_map(u16::to_le_bytes).collect();
    let big: Vec<u8> = units().flat_map(u16::to_be_bytes).collect();
    vec![
        text.into(),
        ["\u{feff}", text].concat().into(),
        text.replace('\n', "\r\n").into(),
        text.replace('\n', "\r").into(),
        text.trim_end().into(),
        text.replace('\n', "\n\n").into(),
        [&[0xff, 0xfe][..], &little].concat(),
        [&[0xfe, 0xff][..], &big].concat(),
    ]
}

#[test]
fn files_are_read_as_people_save_them() {
    let expected = [("a", "1"), ("ä b", "zwei, drei")];
    let expected = expected.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let json =
        "{\"key\": \"a\", \"value\": \"1\"}\n{\"key\": \"ä b\", \"value\": \"zwei, drei\"}\n";
    let other = concat!(
        "{\"Key\": \"YQ==\", \"vAlue\": \"MQ==\", \"Encoding\": \"Base64\", \"note\": [1]}\n",
        "\u{feff}{\"key\": \"ä b\", \"value\": \"zwei, drei\", \"encoding\": \"utf8\"}\n"
    );
    for bytes in [json, other].into_iter().flat_map(variants) {
        assert_eq!(read(Format::Jsonl, &bytes).unwrap(), expected);
    }
    for text in [
        "key,value\na,1\nä b,\"zwei, drei\"\n",
        "Key;VALUE ;;\na;1;;\n;;;\nä b;zwei, drei;;\n",
        "key, value\na, 1\nä b, \"zwei, drei\" \n",
        "key,value\na,1\n\u{feff}Key,Value\nä b, \"zwei, drei\"\n",
        "key,value,encoding\na,1,\nkey,value\nä b,\"zwei, drei\"\n",
        "key ; value ; \"a, b, c, d\"\na ; 1\nä b ; zwei, drei ; x\n",
        "\"key\",\"value\",\"Encoding\"\na,1,UTF-8\n\u{feff}\"key\",\"value\",\"Encoding\"\nä b,\"zwei, drei\",\n",
        "sep=\t\nvalue\tkey\n1\ta\nzwei, drei\tä b\n",
    ] {
        for bytes in variants(text) {
            assert_eq!(read(Format::Csv, &bytes).unwrap(), expected, "{text}");
        }
    }
}

#[test]
fn errors_in_tables_name_the_line() {
    for (text, reason) in [
        (&b""[..], "line 1: the file is empty"),
        (
            b"key,value\na,\"one\nb,2\nc,\"three\"\n",
            "line 2: more text follows a quoted text that ends in line 4",
        ),
        (b"key,value,Value\n", "line 1: two columns have the name"),
        (
            b"k\0e\0y\0,\0v\0a\0l\0u\0e\0\n\0",
            "line 1: the text is not valid UTF-8; save the file as UTF-8",
        ),
        (
            b"\xff\xfek\0e\0y\0,\0v\0a\0l\0u\0e\0\n\0a\0,\0\0\xd8",
            "line 2: the text is not valid UTF-16",
        ),
        (
            b"key,value\nvalue,key\n",
            "line 2: this looks like a header",
        ),
        (
            b"key,value,\nprice,1,50\n",
            "line 2: the line has more columns",
        ),
        (b"a,1\n", "line 1: the first line must contain"),
        (
            b"key,value\na,1\nb,\xe4\n",
            "line 3: the text is not valid UTF-8",
        ),
        (b"key,value,encoding\na,1,hex\n", "line 2: unknown encoding"),
        (
            b"key,value\na,\"1\n\"\nb,\"2\nc,3\n",
            "line 4: a quoted text has no end",
        ),
        (
            b"key,value\na,\"1 \"\" 2\"\nb\n",
            "line 3: the line has fewer columns",
        ),
        (
            b"key,value\r\n\r\na,\"1\r\n2\"\r\n\r\nb\r\n",
            "line 6: the line has fewer columns",
        ),
        (b"key,value\ra,1\r\rb", "line 4: the line has fewer columns"),
        (
            b"key,value\na,Hello, world\n",
            "line 2: the line has more columns",
        ),
    ] {
        let error = read(Format::Csv, text).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn errors_in_json_name_the_line() {
    for (text, reason) in [
        (
            &br#"{"key": "a", "KEY": "b", "value": ""}"#[..],
            "line 1: duplicate field `key`",
        ),
        (br#"["a", "1"]"#, "line 1: invalid type"),
        (
            b"\n{\"key\": \"a\"}\n",
            "line 2: missing field `value`; a line must be",
        ),
    ] {
        let error = read(Format::Jsonl, text).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

/// Checks that all written rows can be read again, and that a spreadsheet program runs none of them
/// as a formula.
#[test]
fn what_is_written_is_read() {
    let rows: [(&[u8], &[u8]); 15] = [
        (b"key", b"value"),
        (b"a", b"-inf"),
        (b"a", b"x;=1+1;"),
        (b"a", b"x,\"=1\n@A1"),
        (b" =1", b" \"a\" "),
        (b"a", b"x\t+1+1"),
        (b"a", b"1"),
        (b"b,\"c\"", b"two\nlines"),
        (b"=HYPERLINK(1)", b"'x"),
        (b"-5", b"+cmd"),
        (b"\xff", b"\0"),
        // In base64, this begins with a plus sign.
        (b"\xf8\x00", b"\xfb\xff"),
        (b"empty", b""),
        (b" ", b""),
        (b"lines", b"a\r\nb\rc"),
    ];
    for format in [Format::Jsonl, Format::Csv, Format::Tsv] {
        let mut bytes = Vec::new();
        let mut writer = Writer::new(format, &mut bytes).unwrap();
        for (key, value) in rows {
            writer.write(key, value).unwrap();
        }
        writer.end().unwrap();
        let text = String::from_utf8(bytes.clone()).unwrap();
        assert_eq!(text.starts_with("key\tvalue"), format == Format::Tsv);
        // A spreadsheet program may expect any delimiter.
        for delimiter in b",;\t".iter().filter(|_| format != Format::Jsonl) {
            let mut table = csv::ReaderBuilder::new()
                .flexible(true)
                .delimiter(*delimiter)
                .from_reader(&*bytes);
            for record in table.records().map(Result::unwrap) {
                let is_formula =
                    |cell: &str| cell.trim().starts_with(['=', '+', '-', '@']) && cell != "-5";
                assert!(!record.iter().any(is_formula), "{record:?}");
            }
        }
        let input = Box::new(std::io::Cursor::new(bytes));
        let read = super::rows(format, input).unwrap().map(Result::unwrap);
        let read: Vec<_> = read.map(|row| (row.key, row.value)).collect();
        let expected = rows.map(|(key, value)| (key.to_vec(), value.to_vec()));
        assert_eq!(read, expected);
    }
}

#[test]
fn an_endless_row_is_refused() {
    for (start, byte, reason) in [
        (
            "key,value\na,\"",
            b'\n',
            "line 2: a quoted text has no end within",
        ),
        ("key,value\na,\"", b'x', "line 2: the line is too long"),
    ] {
        let filler = [vec![b'x'; 1000], vec![byte]].concat().repeat(20_000);
        let input = start
            .as_bytes()
            .chain(std::io::Cursor::new(filler))
            .chain(std::io::repeat(b'x'));
        let error = super::rows(Format::Csv, Box::new(input))
            .unwrap()
            .next()
            .unwrap()
            .unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}
