//! Generates the messages for the feature `protobuf-2`.
//!
//! The build of `raft-proto` 0.7 runs `protoc`. It accepts only version 3, and has no copy of its
//! own for Apple silicon. This generator needs no other program.

fn main() -> std::io::Result<()> {
    println!("cargo::rerun-if-changed=eraftpb.proto");
    #[cfg(feature = "protobuf-2")]
    generate()?;
    Ok(())
}

#[cfg(feature = "protobuf-2")]
fn generate() -> std::io::Result<()> {
    use std::{env, fs, path::PathBuf};

    use protobuf_codegen_pure::{Codegen, Customize};

    let folder = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it"));
    Codegen::new()
        .out_dir(&folder)
        .include(".")
        .input("./eraftpb.proto")
        .customize(Customize {
            carllerche_bytes_for_bytes: Some(true),
            ..Customize::default()
        })
        .run()?;
    let file = folder.join("eraftpb.rs");
    let code = fs::read_to_string(&file)?;
    // `include!` accepts no inner attributes.
    let lines = code
        .lines()
        .filter(|it| !it.starts_with("#!") && !it.starts_with("//!"));
    fs::write(
        file,
        lines
            .map(|it| reject_unknown_variant(it) + "\n")
            .collect::<String>(),
    )
}

/// Makes an unknown value of an enum an error, as in `raft-proto`. The generator would use the
/// first variant, and so read an unknown kind of entry as a command.
#[cfg(feature = "protobuf-2")]
fn reject_unknown_variant(line: &str) -> String {
    let Some((_, arguments)) = line.split_once("read_proto3_enum_with_unknown_fields_into(") else {
        return line.to_owned();
    };
    let field = arguments
        .split(", ")
        .nth(2)
        .and_then(|it| it.strip_prefix("&mut "));
    format!(
        "match wire_type {{
            ::protobuf::wire_format::WireTypeVarint => {} = is.read_enum()?,
            other => return Err(::protobuf::rt::unexpected_wire_type(other)),
        }}",
        field.expect("the third argument is the field")
    )
}
