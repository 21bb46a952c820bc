//! Translates the errors of the storage into a cause, an exit code and a remedy.

use std::error::Error as _;

use kv_client::kv_proto::ExitCode;
use kv_client::kv_proto::log_feed::ProblemCause;
use object_store::Error;

use crate::failure::Failure;

/// How file systems and S3 servers say that they are full.
const FULL: [&str; 4] = ["No space left", "quota exceeded", "StorageFull", "QuotaExceeded"];

/// The signs of a wrong region. The last is the library's message for a redirect.
const WRONG_REGION: [&str; 4] = [
    "AuthorizationHeaderMalformed",
    "IllegalLocationConstraint",
    "InvalidRegion",
    "incorrectly configured region",
];

/// The library has no types for the errors of a listing, so this looks for the codes of S3.
pub(super) fn explain(error: &Error) -> Failure {
    let text = causes(error);
    let mentions = |words: &[&str]| words.iter().any(|it| text.contains(it));
    let with_remedy = |remedy: &str| format!("{}; {remedy}", summary(&text));
    let temporary = |cause, remedy| Failure::unavailable(with_remedy(remedy)).because(cause);

    match (element(&text, "Code"), error) {
        (Some("NoSuchBucket"), _) => {
            Failure::usage("the bucket does not exist").because(ProblemCause::NotFound)
        }
        (Some(name @ ("InvalidAccessKeyId" | "SignatureDoesNotMatch" | "AccessDenied")), _) => {
            let remedy = "check the credentials, and their permissions for the bucket";
            Failure::new(ExitCode::NotPermitted, format!("{name}: {remedy}"))
        }
        // The codes of Alibaba's OSS and Tencent's COS.
        (Some("SecondLevelDomainForbidden" | "PathStyleDomainForbidden"), _) => {
            Failure::usage(with_remedy("pass --s3-virtual-hosted"))
        }
        (Some("NotImplemented"), _) => Failure::usage(with_remedy(
            "without conditional writes, set AWS_CONDITIONAL_PUT=disabled",
        )),
        (_, Error::InvalidPath { .. }) => {
            Failure::usage(with_remedy("remove or rename that object"))
        }
        (_, Error::PermissionDenied { .. } | Error::Unauthenticated { .. }) => {
            Failure::new(ExitCode::NotPermitted, summary(&text))
        }
        (Some("ExpiredToken" | "InvalidToken" | "InvalidTokenId" | "TokenRefreshRequired"), _) => {
            temporary(ProblemCause::Token, "renew AWS_SESSION_TOKEN")
        }
        _ if mentions(&FULL) => temporary(
            ProblemCause::Full,
            "add space, or run 'kv-backup prune' with a shorter --keep",
        ),
        _ if mentions(&["Permission denied"]) => Failure::new(
            ExitCode::NotPermitted,
            with_remedy("all files of an archive must belong to its archiver's user"),
        ),
        _ if mentions(&WRONG_REGION) => {
            temporary(ProblemCause::Region, "check AWS_REGION or --s3-region")
        }
        _ if mentions(&["404 Not Found"]) => {
            temporary(ProblemCause::NotFound, "check the bucket's name and the S3 endpoint")
        }
        _ if mentions(&["error sending request"]) => {
            Failure::unavailable(summary(&text)).because(ProblemCause::Unreachable)
        }
        _ => Failure::unavailable(summary(&text)),
    }
}

/// Returns true if the server has rejected an upload for its lack of a checksum.
pub(super) fn demands_checksum(error: &Error) -> bool {
    let text = causes(error).to_lowercase();
    ["content-md5", "contentmd5", "x-amz-checksum"].iter().any(|it| text.contains(it))
}

/// Drops the rest of an S3 response, which has a new request ID each time, and may quote the token.
fn summary(text: &str) -> String {
    let summary = match (element(text, "Code"), element(text, "Message")) {
        (Some(code), Some(message)) => format!("{code}: {}", message.trim_end_matches('.')),
        (Some(code), None) => code.to_owned(),
        (None, _) => text.to_owned(),
    };
    summary.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the text of an XML element, unless that is empty.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    let (content, _) = rest.split_once(&format!("</{name}>"))?;
    Some(content).filter(|it| !it.is_empty())
}

/// Returns an error with those of its causes that it does not quote, such as a refused connection.
pub(super) fn causes(error: &Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |&it| it.source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}
