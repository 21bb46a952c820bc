//! The container image: an OCI image layout in a tar file, with Docker's older manifest as well.
//!
//! It stands in for etcd's image, so it has the same paths, command, user, ports and working
//! directory, and no entry point.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use xtask::failure::{Context, Failure};
use xtask::workspace::succeed;

use super::files::{Packer, copy, make_directory, output_of, rename, write};
use super::{BINARIES, ETCD_TOOLS, VERSION, architecture, source_path};

const PASSWD: &str = "root:x:0:0::/:/sbin/nologin\nnonroot:x:65532:65532::/:/sbin/nologin\n";
const GROUP: &str = "root:x:0:\nnonroot:x:65532:\n";

const ETCD_NOTICE: &str = "etcdctl and etcdutl are unchanged programs of the etcd project \
                           (https://etcd.io), licensed under Apache-2.0.\n";

/// Builds `file` from the binaries in `prefix`. `work` is a directory that does not exist yet.
pub(super) fn build(
    prefix: &Path,
    etcd_tools: Option<&Path>,
    work: &Path,
    packer: Packer,
    file: &Path,
) -> Result<(), Failure> {
    let (root, layout) = (work.join("root"), work.join("layout"));
    fill_root(prefix, etcd_tools, &root)?;
    // The configuration has the digest of the layer before compression, and the manifest after it.
    let (layer, blob) = (work.join("layer.tar"), work.join("blob"));
    Packer::layer(&root, &layer)?;
    let diff_id = format!("sha256:{}", sha256(&layer)?);
    packer.gzip(&layer)?;
    let layer = add_blob(&layout, &work.join("layer.tar.gz"), "layer.v1.tar+gzip")?;
    let add_json = |value: Value, kind| {
        write(&blob, value.to_string()).and_then(|()| add_blob(&layout, &blob, kind))
    };
    let config = json!({
        "architecture": architecture()?,
        "os": "linux",
        "config": {
            "Cmd": ["/usr/local/bin/etcd"],
            "Env": ["PATH=/usr/local/bin:/usr/bin:/bin", "KV_ENDPOINTS=127.0.0.1:2379"],
            "User": "0",
            "WorkingDir": "/var/lib/etcd",
            "ExposedPorts": { "2379/tcp": {}, "2380/tcp": {} },
            "Labels": {
                "org.opencontainers.image.title": "Quorate",
                "org.opencontainers.image.version": VERSION,
            },
        },
        "rootfs": { "type": "layers", "diff_ids": [diff_id] },
        "history": [{ "created_by": "cargo xtask dist" }],
    });
    let config = add_json(config, "config.v1+json")?;
    let path = |blob: &Value| {
        format!("blobs/{}", blob["digest"].as_str().unwrap_or_default().replace(':', "/"))
    };
    let name = format!("quorate:{VERSION}");
    let for_docker =
        json!([{ "Config": path(&config), "RepoTags": [name], "Layers": [path(&layer)] }]);
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": config,
        "layers": [layer],
    });
    let mut manifest = add_json(manifest, "manifest.v1+json")?;
    manifest["annotations"] = json!({
        // containerd looks for a short name in this form.
        "io.containerd.image.name": format!("docker.io/library/{name}"),
        "org.opencontainers.image.ref.name": VERSION,
    });
    for (name, value) in [
        ("index.json", json!({ "schemaVersion": 2, "manifests": [manifest] })),
        ("manifest.json", for_docker),
        ("oci-layout", json!({ "imageLayoutVersion": "1.0.0" })),
    ] {
        write(&layout.join(name), value.to_string())?;
    }
    Packer::plain(&layout, &["blobs", "index.json", "manifest.json", "oci-layout"], file)
}

fn fill_root(prefix: &Path, etcd_tools: Option<&Path>, root: &Path) -> Result<(), Failure> {
    let script = source_path("packaging/image-root");
    succeed(Command::new("sh").arg(script).arg(prefix.join("bin")).arg(root))?;
    let bin = root.join("usr/local/bin");
    for name in BINARIES {
        rename(&root.join(name), &bin.join(name))?;
    }
    symlink(BINARIES[0], bin.join("etcd")).context(|| "cannot link etcd to kv-server".into())?;
    rename(&root.join("data"), &root.join("var/lib/etcd"))?;
    make_directory(&root.join("var/etcd"))?;
    write(&root.join("etc/passwd"), PASSWD)?;
    write(&root.join("etc/group"), GROUP)?;
    copy(&prefix.join("share/doc"), &root.join("usr/share"))?;
    let Some(tools) = etcd_tools else { return Ok(()) };
    for name in ETCD_TOOLS {
        copy(&tools.join(name), &bin)?;
    }
    write(&root.join("usr/share/doc/quorate/NOTICE"), ETCD_NOTICE)
}

/// Moves a file into the layout, and returns its descriptor.
fn add_blob(layout: &Path, file: &Path, kind: &str) -> Result<Value, Failure> {
    let size = fs::metadata(file).context(|| format!("cannot read {}", file.display()))?.len();
    let digest = sha256(file)?;
    rename(file, &layout.join("blobs/sha256").join(&digest))?;
    let kind = format!("application/vnd.oci.image.{kind}");
    Ok(json!({ "mediaType": kind, "digest": format!("sha256:{digest}"), "size": size }))
}

fn sha256(file: &Path) -> Result<String, Failure> {
    let line = output_of(Command::new("sha256sum").arg(file))?;
    Ok(line.chars().take_while(char::is_ascii_hexdigit).collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// The build machine has a glibc older than 2.34, which loads its resolver at run time, and a
    /// library that only its `ld.so.cache` finds.
    #[test]
    fn the_image_has_the_resolver_and_every_library_beside_the_c_library() {
        let work = tempfile::tempdir().unwrap();
        let (host, root) = (work.path().join("host"), work.path().join("root"));
        let libraries = ["libc.so.6", "libnss_files.so.2", "libnss_dns.so.2", "libresolv.so.2"];
        let files = libraries.map(|name| format!("lib/{name}"));
        for file in files.iter().map(String::as_str).chain(BINARIES) {
            write(&host.join(file), "").unwrap();
        }
        write(&host.join("gcc/libgcc_s.so.1"), "").unwrap();
        write(&host.join("ld.so"), "").unwrap();
        let ldd = r#"#!/bin/sh
            found() { printf '\t%s => %s (0x1)\n' "${1##*/}" "$HOST/$1"; }
            printf '\tlinux-vdso.so.1 (0x1)\n\t%s (0x1)\n' "$HOST/ld.so"
            found lib/libc.so.6
            case "$*" in *kv-server*) found gcc/libgcc_s.so.1;; esac
            case "$*" in *libnss_dns*) found lib/libresolv.so.2;; esac"#;
        write(&host.join("ldd"), ldd).unwrap();
        fs::set_permissions(host.join("ldd"), fs::Permissions::from_mode(0o755)).unwrap();

        let mut script = Command::new("sh");
        script.arg(source_path("packaging/image-root")).args([&host, &root]).env("HOST", &host);
        let path = format!("{}:{}", host.display(), std::env::var("PATH").unwrap());
        output_of(script.env("PATH", path)).unwrap();

        let copied = root.join(host.strip_prefix("/").unwrap());
        for file in files.iter().map(String::as_str).chain(["lib/libgcc_s.so.1", "ld.so"]) {
            assert!(copied.join(file).exists(), "{file} is missing");
        }
        let authorities = fs::read_to_string(root.join("etc/ssl/certs/ca-certificates.crt"));
        assert!(authorities.unwrap().contains("-----BEGIN CERTIFICATE-----"));
    }
}
