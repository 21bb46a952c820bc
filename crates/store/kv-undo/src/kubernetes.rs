//! Recognises the objects that Kubernetes' API server has stored.
//!
//! Writing such an object directly bypasses validation and finalizers. The last version of a
//! deleted namespace is marked for deletion, so Kubernetes would empty a restored one again.
//!
//! The prefix `/registry/` alone decides nothing: service registries use it too, and the API
//! server's `--etcd-prefix` can replace it.
//!
//! A key counts as an object in these cases:
//!
//! * Its value is in Kubernetes' protobuf format, or was encrypted by Kubernetes.
//! * It is under `/registry/`, and has JSON or CBOR with `apiVersion` and `kind`. Under another
//!   prefix that begins with a slash, the value also needs `uid` and `creationTimestamp`.
//! * It is the key of a namespace, Pod, Deployment, `ConfigMap` or Secret.

const DEFAULT_PREFIX: &[u8] = b"/registry/";

/// Keys of these resources belong to Kubernetes whatever their value, even if they do not exist.
const RESOURCES: [&[u8]; 5] =
    [b"configmaps/", b"deployments/", b"namespaces/", b"pods/", b"secrets/"];

/// The beginnings of an object in protobuf, and of an encrypted object.
const ENVELOPES: [&[u8]; 2] = [b"k8s\0", b"k8s:enc:"];

/// The beginnings of JSON and of self-described CBOR, the formats of custom resources.
const DOCUMENTS: [&[u8]; 2] = [b"{", b"\xd9\xd9\xf7"];

/// Returns whether a key belongs to Kubernetes. A key that does not exist has an empty `value`.
pub fn is_object(key: &[u8], value: &[u8]) -> bool {
    let resource = key.strip_prefix(DEFAULT_PREFIX);
    let is_known_resource = resource.is_some_and(|path| starts_with_any(path, &RESOURCES));
    if is_known_resource || starts_with_any(value, &ENVELOPES) {
        return true;
    }

    // The API server begins every key with a slash.
    if !key.starts_with(b"/") || !starts_with_any(value, &DOCUMENTS) {
        return false;
    }

    // A manifest that an application stores lacks the fields which the API server assigns.
    let text = String::from_utf8_lossy(value);
    let was_admitted = text.contains("creationTimestamp") && text.contains("uid");
    text.contains("apiVersion") && text.contains("kind") && (resource.is_some() || was_admitted)
}

fn starts_with_any(bytes: &[u8], prefixes: &[&[u8]]) -> bool {
    prefixes.iter().any(|prefix| bytes.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANIFEST: &[u8] = br#"{"apiVersion":"example.com/v1","kind":"Widget"}"#;
    const STORED: &[u8] =
        br#"{"apiVersion":"a/v1","kind":"A","metadata":{"creationTimestamp":"2026","uid":"1"}}"#;

    #[test]
    fn objects_are_recognised_under_any_prefix() {
        assert!(is_object(b"/registry/namespaces/shop", b""));
        assert!(is_object(b"/registry/example.com/widgets/a", MANIFEST));
        for value in [b"k8s\0\n", &b"k8s:enc:aescbc:v1:key:"[..], STORED] {
            assert!(is_object(b"/tenant/things/a", value));
        }
    }

    #[test]
    fn service_registries_and_stored_manifests_are_not_objects() {
        assert!(!is_object(b"/registry/services/billing/1", br#"{"address":"10.0.0.1"}"#));
        assert!(!is_object(b"/templates/widget", MANIFEST));
        assert!(!is_object(b"copies/widget", STORED));
    }
}
