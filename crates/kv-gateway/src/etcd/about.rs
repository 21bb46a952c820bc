//! What gRPC itself offers beside the API: the services `Health` and `ServerReflection`.

use std::time::Duration;

use prost::Message;
use prost::bytes::Bytes;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto, FieldDescriptorProto,
    FileDescriptorProto, MethodDescriptorProto, OneofDescriptorProto, ServiceDescriptorProto,
};

use super::Etcd;
use super::messages::{
    ErrorResponse, FileDescriptorResponse, HealthCheckRequest, HealthCheckResponse,
    ListServiceResponse, ServerReflectionRequest,
    ServerReflectionRequestMessageRequest as Question, ServerReflectionResponse,
    ServerReflectionResponseMessageResponse as Found, ServiceResponse, ServingStatus,
};
use super::schema::{Field, Kind, Method, SCHEMA};
use super::status::{Code, Result, Status};
use super::stream::{Answers, Requests};
use crate::node::Node;

/// The time between two looks at the health.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);

impl<N: Node> Etcd<N> {
    pub(super) async fn health(&self, request: HealthCheckRequest) -> Result<HealthCheckResponse> {
        if !is_known(&request.service) {
            return Err(Status::new(Code::NotFound, "unknown service"));
        }
        // A node without a leader answers no requests, and one without its state no watches.
        let serves = self.calls.has_leader().await
            && self.node.report().await.is_ok_and(|report| !report.store.is_incomplete);
        let status = if serves { ServingStatus::Serving } else { ServingStatus::NotServing };
        Ok(HealthCheckResponse { status: status as i32 })
    }

    pub(super) async fn watch_health(
        &self,
        mut requests: Requests,
        answers: &Answers,
    ) -> Result<()> {
        let request: HealthCheckRequest = requests.only().await?;
        let mut last = None;
        loop {
            // The service may be there later.
            let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown as i32 };
            let health = self.health(request.clone()).await.unwrap_or(unknown);
            if last.as_ref() != Some(&health) {
                answers.send(&health).await?;
                last = Some(health);
            }
            tokio::time::sleep(HEALTH_INTERVAL).await;
        }
    }

    /// Describes the API, so that general clients can call it.
    pub(super) async fn reflect(&self, mut requests: Requests, answers: &Answers) -> Result<()> {
        while let Some(request) = requests.next::<ServerReflectionRequest>().await? {
            let found = request.message_request.as_ref().and_then(find);
            let response = ServerReflectionResponse {
                valid_host: request.host.clone(),
                original_request: Some(request),
                message_response: Some(found.unwrap_or_else(|| {
                    let error_code = Code::NotFound as i32;
                    Found::ErrorResponse(ErrorResponse {
                        error_code,
                        error_message: "file or symbol not found".to_owned(),
                    })
                })),
            };
            answers.send(&response).await?;
        }
        Ok(())
    }
}

fn is_known(service: &str) -> bool {
    service.is_empty() || SCHEMA.methods.iter().any(|method| method.full_service() == service)
}

fn find(question: &Question) -> Option<Found> {
    let package = match question {
        Question::ListServices(_) => {
            let mut names: Vec<_> = SCHEMA.methods.iter().map(Method::full_service).collect();
            names.dedup();
            let service = names.into_iter().map(|name| ServiceResponse { name }).collect();
            return Some(Found::ListServicesResponse(ListServiceResponse { service }));
        }
        Question::FileByFilename(name) => name.strip_suffix(".proto")?,
        Question::FileContainingSymbol(symbol) => {
            let is_inside = |package: &&&str| {
                symbol.strip_prefix(**package).is_some_and(|rest| rest.starts_with('.'))
            };
            packages().iter().find(is_inside).copied()?
        }
        // The API extends no message.
        Question::FileContainingExtension(_) | Question::AllExtensionNumbersOfType(_) => {
            return None;
        }
    };
    let mut files = Vec::new();
    add_file(package, &mut files)?;
    let file_descriptor_proto =
        files.iter().map(|file| Bytes::from(file.encode_to_vec())).collect();
    Some(Found::FileDescriptorResponse(FileDescriptorResponse { file_descriptor_proto }))
}

/// Returns the packages, each of which is one file.
fn packages() -> Vec<&'static str> {
    let mut packages: Vec<_> = SCHEMA.methods.iter().map(|method| method.package).collect();
    packages.extend(["mvccpb", "authpb"]);
    packages.dedup();
    packages
}

/// Adds the file of a package, and those that it needs.
fn add_file(package: &str, files: &mut Vec<FileDescriptorProto>) -> Option<()> {
    let package = packages().into_iter().find(|known| *known == package)?;
    let name = format!("{package}.proto");
    if files.iter().any(|file| file.name.as_ref() == Some(&name)) {
        return Some(());
    }
    let inside = |full: &str| {
        let name = full.strip_prefix(package)?.strip_prefix('.')?;
        Some(name.to_owned())
    };
    let messages =
        SCHEMA.messages.iter().filter_map(|(full, fields)| Some((inside(full)?, fields)));
    let mut needed: Vec<&str> = messages
        .clone()
        .flat_map(|(_, fields)| fields)
        .filter_map(|field| match &field.kind {
            Kind::Message(name) | Kind::Enum(name) => {
                packages().into_iter().find(|other| name.starts_with(&format!("{other}.")))
            }
            _ => None,
        })
        .filter(|other| *other != package)
        .collect();
    needed.sort_unstable();
    needed.dedup();
    let file = FileDescriptorProto {
        name: Some(name),
        package: Some(package.to_owned()),
        dependency: needed.iter().map(|package| format!("{package}.proto")).collect(),
        message_type: messages.map(|(name, fields)| message(package, name, fields)).collect(),
        enum_type: enums(package),
        service: services(package),
        syntax: Some("proto3".to_owned()),
        ..FileDescriptorProto::default()
    };
    files.push(file);
    needed.into_iter().try_for_each(|package| add_file(package, files))
}

fn message(package: &str, name: String, fields: &[Field]) -> DescriptorProto {
    let mut unions: Vec<&str> = fields.iter().filter_map(|field| field.union).collect();
    unions.dedup();
    let field = |field: &Field| {
        let (kind, type_name) = field_type(&field.kind);
        let union = field.union.and_then(|union| unions.iter().position(|it| *it == union));
        let label = if field.is_repeated { Label::Repeated } else { Label::Optional };
        FieldDescriptorProto {
            name: Some(field.name.to_owned()),
            number: i32::try_from(field.number).ok(),
            label: Some(label as i32),
            r#type: Some(kind as i32),
            type_name,
            oneof_index: union.and_then(|at| i32::try_from(at).ok()),
            ..FieldDescriptorProto::default()
        }
    };
    DescriptorProto {
        field: fields.iter().map(field).collect(),
        enum_type: enums(&format!("{package}.{name}")),
        oneof_decl: unions
            .iter()
            .map(|name| OneofDescriptorProto {
                name: Some((*name).to_owned()),
                ..OneofDescriptorProto::default()
            })
            .collect(),
        name: Some(name),
        ..DescriptorProto::default()
    }
}

fn field_type(kind: &Kind) -> (Type, Option<String>) {
    match kind {
        Kind::Bool => (Type::Bool, None),
        Kind::Int32 => (Type::Int32, None),
        Kind::Int64 => (Type::Int64, None),
        Kind::Uint32 => (Type::Uint32, None),
        Kind::Uint64 => (Type::Uint64, None),
        Kind::String => (Type::String, None),
        Kind::Bytes => (Type::Bytes, None),
        Kind::Enum(name) => (Type::Enum, Some(format!(".{name}"))),
        Kind::Message(name) => (Type::Message, Some(format!(".{name}"))),
    }
}

/// Returns the enumerations that are defined directly in a package or message.
fn enums(scope: &str) -> Vec<EnumDescriptorProto> {
    let inside = |full: &str| {
        let name = full.strip_prefix(scope)?.strip_prefix('.')?;
        (!name.contains('.')).then(|| name.to_owned())
    };
    let value = |(name, number): &(&str, i32)| EnumValueDescriptorProto {
        name: Some((*name).to_owned()),
        number: Some(*number),
        ..EnumValueDescriptorProto::default()
    };
    let found = SCHEMA.enums.iter().filter_map(|(full, values)| {
        Some(EnumDescriptorProto {
            name: Some(inside(full)?),
            value: values.iter().map(value).collect(),
            ..EnumDescriptorProto::default()
        })
    });
    found.collect()
}

fn services(package: &str) -> Vec<ServiceDescriptorProto> {
    let mut services: Vec<ServiceDescriptorProto> = Vec::new();
    for method in SCHEMA.methods.iter().filter(|method| method.package == package) {
        if services.last().and_then(|last| last.name.as_deref()) != Some(method.service) {
            let name = Some(method.service.to_owned());
            services.push(ServiceDescriptorProto { name, ..ServiceDescriptorProto::default() });
        }
        let described = MethodDescriptorProto {
            name: Some(method.name.to_owned()),
            input_type: Some(format!(".{}", method.request.0)),
            output_type: Some(format!(".{}", method.response.0)),
            client_streaming: Some(method.request.1),
            server_streaming: Some(method.response.1),
            ..MethodDescriptorProto::default()
        };
        services.iter_mut().last().into_iter().for_each(|last| last.method.push(described.clone()));
    }
    services
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(question: &Question) -> Vec<FileDescriptorProto> {
        let Some(Found::FileDescriptorResponse(found)) = find(question) else { panic!("no file") };
        let decode = |file: &Bytes| FileDescriptorProto::decode(file.clone()).unwrap();
        found.file_descriptor_proto.iter().map(decode).collect()
    }

    #[test]
    fn a_symbol_comes_with_all_that_it_needs() {
        let files = files(&Question::FileContainingSymbol("etcdserverpb.KV".to_owned()));
        let names: Vec<_> = files.iter().filter_map(|file| file.name.as_deref()).collect();
        assert_eq!(names, ["etcdserverpb.proto", "authpb.proto", "mvccpb.proto"]);
        let kv = &files[0].service[0];
        assert_eq!((kv.name.as_deref(), kv.method.len()), (Some("KV"), 6));
        assert!(kv.method[1].server_streaming());
        let range = files[0].message_type.iter().find(|it| it.name() == "RangeRequest").unwrap();
        assert_eq!((range.field.len(), range.enum_type.len()), (13, 2));
    }

    #[test]
    fn every_package_is_described() {
        for package in packages() {
            assert!(!files(&Question::FileByFilename(format!("{package}.proto"))).is_empty());
        }
        assert!(find(&Question::FileByFilename("other.proto".to_owned())).is_none());
    }
}
