//! The container image: an OCI image layout in a tar file, with Docker's older manifest as well.
//!
//! It stands in for etcd's image, so it has the same paths, command, user, ports and working
//! directory, and no entry point.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use xtask::failure::{Context, Failure};
use xtask::workspace::succeed;

use super::files::{
    Packer, copy, extract, make_directory, output_of, rename, temporary_directory, write,
};
use super::{Architecture, BINARIES, ETCD_TOOLS, VERSION, source_path};

const INDEX_TYPE: &str = "application/vnd.oci.image.index.v1+json";

const PASSWD: &str = "root:x:0:0::/:/sbin/nologin\nnonroot:x:65532:65532::/:/sbin/nologin\n";
const GROUP: &str = "root:x:0:\nnonroot:x:65532:\n";

const ETCD_NOTICE: &str = "etcdctl and etcdutl are unchanged programs of the etcd project \
                           (https://etcd.io), licensed under Apache-2.0.\n";

/// The image for one architecture, before it is packed.
#[derive(Debug)]
pub(super) struct Image {
    layout: PathBuf,
    /// The descriptor of the manifest.
    manifest: Value,
}

/// Builds `file` from the files in `root`. The returned image stays in the new directory `layout`.
pub(super) fn build(
    architecture: Architecture,
    root: &Path,
    layout: &Path,
    packer: Packer,
    file: &Path,
) -> Result<Image, Failure> {
    make_directory(layout)?;

    // The configuration has the digest of the layer before compression, and the manifest after it.
    let layer = layout.join("layer.tar");
    Packer::layer(root, &layer)?;
    let diff_id = format!("sha256:{}", sha256(&layer)?);
    packer.gzip(&layer)?;
    let layer = add_blob(layout, &layout.join("layer.tar.gz"), "layer.v1.tar+gzip")?;

    let config = json!({
        "architecture": architecture.name(),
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
    let config = add_json(layout, &config, "config.v1+json")?;

    let for_docker = json!([{
        "Config": blob_path(&config),
        "RepoTags": [format!("quorate:{VERSION}")],
        "Layers": [blob_path(&layer)],
    }]);
    write(&layout.join("manifest.json"), for_docker.to_string())?;

    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": config,
        "layers": [layer],
    });
    let mut manifest = add_json(layout, &manifest, "manifest.v1+json")?;
    manifest["platform"] = json!({ "architecture": architecture.name(), "os": "linux" });

    write_tag(layout, manifest.clone())?;
    Packer::plain(layout, &["blobs", "index.json", "manifest.json", "oci-layout"], file)?;
    Ok(Image { layout: layout.to_owned(), manifest })
}

/// Builds a `file` in which one tag names all `images`. `layout` is a new directory.
///
/// Docker's older manifest is left out, because that format has only one architecture for a tag.
pub(super) fn combine(images: &[Image], layout: &Path, file: &Path) -> Result<(), Failure> {
    for image in images {
        copy(&image.layout.join("blobs"), layout)?;
    }

    let index = json!({
        "schemaVersion": 2,
        "mediaType": INDEX_TYPE,
        "manifests": images.iter().map(|image| &image.manifest).collect::<Vec<_>>(),
    });
    write_tag(layout, add_json(layout, &index, "index.v1+json")?)?;
    Packer::plain(layout, &["blobs", "index.json", "oci-layout"], file)
}

/// Extracts the files for one architecture into `root`, and returns how to run them.
pub(crate) fn unpack(
    file: &Path,
    architecture: Architecture,
    root: &Path,
) -> Result<Value, Failure> {
    let layout = temporary_directory()?;
    let blob = |descriptor: &Value| layout.path().join(blob_path(descriptor));
    extract(file, layout.path())?;

    // The tag of a combined image names a second index, which lists the architectures.
    let mut index = read_json(&layout.path().join("index.json"))?;
    if index["manifests"][0]["mediaType"] == INDEX_TYPE {
        index = read_json(&blob(&index["manifests"][0]))?;
    }

    let name = architecture.name();
    let mut manifests = index["manifests"].as_array().into_iter().flatten();
    let Some(descriptor) = manifests.find(|it| it["platform"]["architecture"] == name) else {
        return Err(Failure::new(format!("{} has no image for {name}", file.display())));
    };

    let manifest = read_json(&blob(descriptor))?;
    extract(&blob(&manifest["layers"][0]), root)?;
    Ok(read_json(&blob(&manifest["config"]))?["config"].take())
}

/// Fills `root` with the binaries in `prefix`, and with the C library in `runtime` or else that of
/// this machine.
pub(super) fn fill_root(
    prefix: &Path,
    runtime: Option<&Path>,
    etcd_tools: Option<&Path>,
    root: &Path,
) -> Result<(), Failure> {
    let script = source_path("packaging/image-root");
    succeed(Command::new("sh").arg(script).arg(prefix.join("bin")).arg(root).args(runtime))?;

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

/// Completes a layout, in which the tag of this version names `descriptor`.
fn write_tag(layout: &Path, mut descriptor: Value) -> Result<(), Failure> {
    descriptor["annotations"] = json!({
        // containerd looks for a short name in this form.
        "io.containerd.image.name": format!("docker.io/library/quorate:{VERSION}"),
        "org.opencontainers.image.ref.name": VERSION,
    });

    let index = json!({ "schemaVersion": 2, "manifests": [descriptor] });
    write(&layout.join("index.json"), index.to_string())?;
    write(&layout.join("oci-layout"), json!({ "imageLayoutVersion": "1.0.0" }).to_string())
}

fn add_json(layout: &Path, value: &Value, kind: &str) -> Result<Value, Failure> {
    let file = layout.join("blob");
    write(&file, value.to_string())?;
    add_blob(layout, &file, kind)
}

/// Moves a file into the layout, and returns its descriptor.
fn add_blob(layout: &Path, file: &Path, kind: &str) -> Result<Value, Failure> {
    let size = fs::metadata(file).context(|| format!("cannot read {}", file.display()))?.len();
    let digest = sha256(file)?;
    rename(file, &layout.join("blobs/sha256").join(&digest))?;

    let kind = format!("application/vnd.oci.image.{kind}");
    Ok(json!({ "mediaType": kind, "digest": format!("sha256:{digest}"), "size": size }))
}

fn blob_path(descriptor: &Value) -> String {
    format!("blobs/{}", descriptor["digest"].as_str().unwrap_or_default().replace(':', "/"))
}

fn read_json(file: &Path) -> Result<Value, Failure> {
    let cannot_read = || format!("cannot read {}", file.display());
    serde_json::from_slice(&fs::read(file).context(cannot_read)?).context(cannot_read)
}

fn sha256(file: &Path) -> Result<String, Failure> {
    let line = output_of(Command::new("sha256sum").arg(file))?;
    Ok(line.chars().take_while(char::is_ascii_hexdigit).collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_combined_image_gives_each_architecture_its_own_files() {
        let work = tempfile::tempdir().unwrap();
        let images = Architecture::ALL.map(|architecture| {
            let dir = work.path().join(architecture.name());
            let root = dir.join("root");
            make_directory(&root.join("tmp")).unwrap();
            write(&root.join("name"), architecture.name()).unwrap();

            let file = dir.join("image.tar");
            build(architecture, &root, &dir.join("layout"), Packer::quick(), &file).unwrap()
        });
        let file = work.path().join("image.tar");
        combine(&images, &work.path().join("layout"), &file).unwrap();

        let root = work.path().join("unpacked");
        for architecture in Architecture::ALL {
            unpack(&file, architecture, &root).unwrap();
            assert_eq!(fs::read_to_string(root.join("name")).unwrap(), architecture.name());
        }
        assert!(unpack(&work.path().join("amd64/image.tar"), Architecture::Arm64, &root).is_err());
    }

    /// The build machine has a glibc older than 2.34, which loads its resolver at run time, and a
    /// library that only its `ld.so.cache` finds.
    #[test]
    fn the_image_has_the_resolver_and_every_library_beside_the_c_library() {
        let work = tempfile::tempdir().unwrap();
        let host = work.path().join("host");
        let root = work.path().join("root");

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
