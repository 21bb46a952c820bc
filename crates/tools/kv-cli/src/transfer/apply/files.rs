//! Reads what `apply` is to store: the keys of its files, or one file as one value.

use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use kv_client::Client;
use kv_client::kv_proto::limits::MAX_FRAME_BYTES;
use kv_client::kv_proto::{Command, Limits, Put};

use crate::args::apply::ApplyArgs;
use crate::failure::Failure;
use crate::input::Input;
use crate::transfer::import::Content;

pub(super) fn read(
    args: &ApplyArgs,
    input: Input,
    client: &mut Client,
) -> Result<Content, Failure> {
    if let Some(key) = &args.as_key {
        return one_value(key.as_bytes(), &args.files, input, client);
    }

    let reading = args.for_reading();
    if let [path] = &args.files[..] {
        return Content::read(path, &reading, input, client);
    }

    let mut merged = Content { is_export: true, ..Content::default() };
    for path in &args.files {
        let added = Content::read(path, &reading, input, client).and_then(|file| {
            // The program that renders or decrypts it has likely failed.
            if file.values.is_empty() {
                let why = "the file has no keys, so only the values of the others would count: if \
                           you mean that, leave it out";
                return Err(Failure::Usage(why.into()));
            }
            merged.overlay(file, &args.separator)
        });
        added.map_err(|failure| failure.with_advice(format!("the file is {}", path.display())))?;
    }
    Ok(merged)
}

/// Returns the bytes of the only file as the value of `key`.
fn one_value(
    key: &[u8],
    paths: &[PathBuf],
    input: Input,
    client: &mut Client,
) -> Result<Content, Failure> {
    let [path] = paths else {
        let why = "--as-key stores one file unchanged: to merge several into keys, use --prefix";
        return Err(Failure::Usage(why.into()));
    };

    let mut value = Vec::new();
    if path.as_os_str() == "-" {
        input.expect_free("the file", "kv-cli apply - --as-key KEY < FILE")?;
        value = input.read_value()?;
    } else {
        // No server accepts this much, so the check below rejects a file that was cut off.
        let max_bytes = MAX_FRAME_BYTES as u64 + 1;
        File::open(path)
            .and_then(|file| file.take(max_bytes).read_to_end(&mut value))
            .map_err(|error| Failure::Usage(format!("cannot read {}: {error}", path.display())))?;
    }

    // The program that renders the file has likely failed, and a service would reload it.
    if value.is_empty() {
        let why = "--as-key rejects an empty file: to store an empty value, use 'put'";
        return Err(Failure::Usage(why.into()));
    }

    let [_, settings] = client.settings()?.reply;
    Command::Put(Put::new(key, &value))
        .validate(&Limits::of(&settings).for_long_writes())
        .map_err(|error| Failure::Usage(format!("nothing was changed: {error}")))?;
    Ok(Content { values: [(key.to_vec(), value)].into(), ..Content::default() })
}
