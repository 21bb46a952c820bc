//! [`Content`]: what a value is, and which parts of it are secret.
//!
//! A Secret of Kubernetes is recognised by its kind, or by its key. Its fields are hidden unless
//! they are known to be harmless: tools copy the data into annotations, such as the configuration
//! that `kubectl apply` has last applied. This protects against onlookers and screenshots. It is no
//! access control, since anybody who may read the key may ask for its secrets.

use serde::Deserialize;
use serde_json::{Value, json};

use crate::document::{self, Field};

const SECRETS_PREFIX: &[u8] = b"/registry/secrets/";

/// The string `Secret` as it begins in JSON, in protobuf and in CBOR.
const SECRET_KINDS: [&[u8]; 3] = [b"\"Secret", b"\x06Secret", b"\x46Secret"];

const ENCRYPTED_PREFIX: &[u8] = b"k8s:enc:";

/// The record of which client has set which field. It is often larger than the object.
pub(crate) const MANAGED_FIELDS: &str = "metadata.managedFields";

/// The fields that the page shows of one object, and the managers that it names.
const MAX_SHOWN_FIELDS: usize = 2_000;
const MAX_MANAGERS: usize = 3;

/// Kubernetes' limit for a name. Longer ones are cut where they serve as a label.
const MAX_NAME_BYTES: usize = 253;

/// Whether a response includes secrets. A request chooses that with its boolean field `reveal`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "bool")]
pub(crate) enum Secrets {
    #[default]
    Hide,
    Reveal,
}

impl From<bool> for Secrets {
    fn from(reveal: bool) -> Self {
        if reveal { Self::Reveal } else { Self::Hide }
    }
}

pub(crate) struct Content {
    /// `None` unless the value is structured.
    pub(crate) fields: Option<Vec<Field>>,
    /// The fields below [`MANAGED_FIELDS`], which are not among the others.
    pub(crate) managed: Vec<Field>,
    /// The provider with which Kubernetes has encrypted the value, and the name of its key.
    pub(crate) encryption: Option<String>,
    pub(crate) is_secret: bool,
}

impl Content {
    /// Examines a value. A key that does not exist counts as structured, and has no fields.
    pub(crate) fn of(key: &[u8], value: Option<&[u8]>) -> Self {
        let mut content =
            Self { fields: None, managed: Vec::new(), encryption: None, is_secret: false };
        let Some(value) = value else { return Self { fields: Some(Vec::new()), ..content } };
        if let Some(rest) = value.strip_prefix(ENCRYPTED_PREFIX) {
            return Self { encryption: Some(encryption(rest)), ..content };
        }

        content.fields = document::parse(value);
        content.is_secret = key.starts_with(SECRETS_PREFIX) || content.has_secret_kind(value);

        if content.is_object()
            && let Some(fields) = &mut content.fields
        {
            let is_managed = |it: &mut Field| {
                it.path.strip_prefix(MANAGED_FIELDS).is_some_and(|rest| rest.starts_with('['))
            };
            content.managed = fields.extract_if(.., is_managed).collect();
        }
        content
    }

    fn has_secret_kind(&self, value: &[u8]) -> bool {
        if let Some(fields) = &self.fields {
            return texts(fields, "kind").any(|kind| kind == "Secret" || kind == "SecretList");
        }

        // A damaged or oversized object counts as a secret if it names that kind anywhere.
        document::looks_structured(value) && value.windows(7).any(|it| SECRET_KINDS.contains(&it))
    }

    /// Returns whether the value must be left out of a response.
    pub(crate) fn is_hidden(&self, secrets: Secrets) -> bool {
        self.is_secret && secrets == Secrets::Hide
    }

    fn text(&self, path: &str) -> Option<String> {
        texts(self.fields.as_ref()?, path).next().map(label)
    }

    fn is_object(&self) -> bool {
        self.text("apiVersion").is_some() && self.text("kind").is_some()
    }

    /// Returns the clients that have set fields most recently. Their times are in whole seconds, so
    /// there may be several.
    pub(crate) fn latest_managers(&self) -> Vec<String> {
        // The paths have the form `metadata.managedFields[0].time`.
        let times = self
            .managed
            .iter()
            .filter(|field| matches!(field.path.split_once(']'), Some((_, ".time"))));
        let latest = times.clone().map(|time| &time.value).max();
        let entries = times.filter(|time| Some(&time.value) == latest).take(MAX_MANAGERS);

        let names = entries.filter_map(|time| {
            texts(&self.managed, &time.path.replace("].time", "].manager")).next().map(label)
        });
        let mut names: Vec<_> = names.collect();
        names.dedup();
        names
    }

    /// Returns the `KubernetesObject` of `web/viewer.js`, if the value is one.
    pub(crate) fn describe_object(&self, secrets: Secrets) -> Option<Value> {
        let fields = self.fields.as_ref().filter(|_| self.is_object())?;
        let shown = fields.iter().take(MAX_SHOWN_FIELDS).map(|Field { path, value }| {
            let is_shown = !self.is_hidden(secrets) || is_public(path);
            json!([path, is_shown.then_some(value)])
        });

        Some(json!({
            "kind": self.text("kind"),
            "name": self.text("metadata.name"),
            "namespace": self.text("metadata.namespace"),
            "managers": self.latest_managers(),
            "hasManagedFields": !self.managed.is_empty(),
            "fields": shown.collect::<Vec<_>>(),
            "omitted": fields.len().saturating_sub(MAX_SHOWN_FIELDS),
        }))
    }
}

/// Returns whether this field of a Secret may be shown without asking.
pub(crate) fn is_public(path: &str) -> bool {
    matches!(path, "apiVersion" | "kind" | "type" | "immutable")
        || path.strip_prefix("metadata.").is_some_and(|rest| !rest.starts_with("annotations"))
}

/// Returns the strings at a path. There are several if JSON repeats a name.
fn texts(fields: &[Field], path: &str) -> impl Iterator<Item = String> {
    let found = fields.iter().filter(move |it| it.path == path);
    found.filter_map(|it| serde_json::from_str(&it.value).ok())
}

fn label(mut text: String) -> String {
    if text.len() > MAX_NAME_BYTES {
        text.replace_range(text.floor_char_boundary(MAX_NAME_BYTES).., "…");
    }
    text
}

/// Describes the header `PROVIDER:VERSION:NAME:` of an encrypted value.
fn encryption(rest: &[u8]) -> String {
    let header = String::from_utf8_lossy(&rest[..rest.len().min(MAX_NAME_BYTES)]);
    match header.splitn(4, ':').collect::<Vec<_>>()[..] {
        [provider, version, name, _] => format!("{provider} {version}, {name}"),
        _ => "unknown provider".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::tests::fixture;

    fn described(name: &str, secrets: Secrets) -> Value {
        Content::of(b"key", Some(&fixture(name))).describe_object(secrets).unwrap()
    }

    #[test]
    fn an_object_has_its_name_and_its_latest_manager() {
        let object = described("deployment-2.bin", Secrets::Hide);

        assert_eq!(
            [&object["kind"], &object["namespace"], &object["name"]],
            ["Deployment", "default", "web"]
        );
        assert_eq!(object["managers"], json!(["autoscaler"]));
        assert!(!object["fields"].to_string().contains("managedFields"));
    }

    #[test]
    fn a_secret_and_its_copy_in_an_annotation_are_hidden_until_asked_for() {
        let count =
            |secrets| described("secret-1.bin", secrets).to_string().matches("hunter2").count();

        assert_eq!(count(Secrets::Hide), 0);
        assert_eq!(count(Secrets::Reveal), 2);
    }

    #[test]
    fn what_may_be_a_secret_is_one() {
        let is_secret = |key: &[u8], value: &[u8]| Content::of(key, Some(value)).is_secret;
        assert!(is_secret(b"/registry/secrets/a/b", b"anything"));
        assert!(is_secret(b"key", br#"{"kind":"Pod","kind":"Secre\u0074"}"#));
        assert!(is_secret(b"key", br#"{"data":{"a":"b"},"kind":"Secret""#));
        assert!(is_secret(b"key", &fixture("secret-1.bin")[..400]));
        assert!(!is_secret(b"key", br#"{"kind":"Pod","owner":{"kind":"Secret"}}"#));
        assert!(!is_secret(b"/registry/secrets/a/b", &fixture("encrypted.bin")));
    }
}
