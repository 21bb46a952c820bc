//! The service `ServerReflection`, with which tools such as `grpcurl` discover the API.
//!
//! The descriptors are built from the [schema](crate::etcd::basics::schema), with one file for each
//! package.

use etcd_messages::{
    ErrorResponse, FileDescriptorResponse, ListServiceResponse, ServerReflectionRequest,
    ServerReflectionRequestMessageRequest as Query, ServerReflectionResponse,
    ServerReflectionResponseMessageResponse as Found, ServiceResponse,
};
use prost::Message;
use prost::bytes::Bytes;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto, FieldDescriptorProto,
    FileDescriptorProto, MethodDescriptorProto, OneofDescriptorProto, ServiceDescriptorProto,
};

use crate::etcd::basics::schema::{Field, Kind, Method, SCHEMA};
use crate::etcd::basics::status::{Code, Result};
use crate::etcd::encoding::stream::{Requests, Responder};
use crate::etcd::state::server::Etcd;
use crate::node::Node;

impl<N: Node> Etcd<N> {
    /// Describes the API, so that general clients can call it.
    pub(crate) async fn reflect(
        &self,
        mut requests: Requests,
        responder: &Responder,
    ) -> Result<()> {
        while let Some(request) = requests.next::<ServerReflectionRequest>().await? {
            let found = request.message_request.as_ref().and_then(find);
            let response = ServerReflectionResponse {
                valid_host: request.host.clone(),
                original_request: Some(request),
                message_response: Some(found.unwrap_or_else(not_found)),
            };
            responder.send(&response).await?;
        }
        Ok(())
    }
}

fn not_found() -> Found {
    Found::ErrorResponse(ErrorResponse {
        error_code: Code::NotFound as i32,
        error_message: "file or symbol not found".to_owned(),
    })
}

/// Returns the part of a full name that follows `scope`, if the name is in that scope.
fn name_within<'a>(scope: &str, full_name: &'a str) -> Option<&'a str> {
    full_name.strip_prefix(scope)?.strip_prefix('.')
}

fn package_of(full_name: &str) -> Option<&'static str> {
    packages().into_iter().find(|package| name_within(package, full_name).is_some())
}

fn find(query: &Query) -> Option<Found> {
    let package = match query {
        Query::ListServices(_) => {
            let mut names: Vec<_> = SCHEMA.methods.iter().map(Method::full_service).collect();
            names.dedup();
            let service = names.into_iter().map(|name| ServiceResponse { name }).collect();
            return Some(Found::ListServicesResponse(ListServiceResponse { service }));
        }
        Query::FileByFilename(name) => name.strip_suffix(".proto")?,
        Query::FileContainingSymbol(symbol) => package_of(symbol)?,
        // The API extends no message.
        Query::FileContainingExtension(_) | Query::AllExtensionNumbersOfType(_) => {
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

    let messages = SCHEMA
        .messages
        .iter()
        .filter_map(|(full, fields)| Some((name_within(package, full)?.to_owned(), fields)));
    let mut needed: Vec<&str> = messages
        .clone()
        .flat_map(|(_, fields)| fields)
        .filter_map(|field| match &field.kind {
            Kind::Message(name) | Kind::Enum(name) => package_of(name),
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
    let mut enums = Vec::new();
    for (full_name, values) in &SCHEMA.enums {
        let Some(name) = name_within(scope, full_name) else { continue };
        if name.contains('.') {
            continue;
        }

        let values = values.iter().map(|(name, number)| EnumValueDescriptorProto {
            name: Some((*name).to_owned()),
            number: Some(*number),
            ..EnumValueDescriptorProto::default()
        });
        enums.push(EnumDescriptorProto {
            name: Some(name.to_owned()),
            value: values.collect(),
            ..EnumDescriptorProto::default()
        });
    }
    enums
}

/// Returns the services of a package. The schema lists the methods of each service consecutively.
fn services(package: &str) -> Vec<ServiceDescriptorProto> {
    let mut services: Vec<ServiceDescriptorProto> = Vec::new();
    for method in SCHEMA.methods.iter().filter(|method| method.package == package) {
        if services.last().and_then(|last| last.name.as_deref()) != Some(method.service) {
            let name = Some(method.service.to_owned());
            services.push(ServiceDescriptorProto { name, ..ServiceDescriptorProto::default() });
        }

        let described = MethodDescriptorProto {
            name: Some(method.name.to_owned()),
            input_type: Some(format!(".{}", method.request.name)),
            output_type: Some(format!(".{}", method.response.name)),
            client_streaming: Some(method.request.is_stream),
            server_streaming: Some(method.response.is_stream),
            ..MethodDescriptorProto::default()
        };
        if let Some(service) = services.last_mut() {
            service.method.push(described);
        }
    }
    services
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(query: &Query) -> Vec<FileDescriptorProto> {
        let Some(Found::FileDescriptorResponse(found)) = find(query) else { panic!("no file") };
        let decode = |file: &Bytes| FileDescriptorProto::decode(file.clone()).unwrap();
        found.file_descriptor_proto.iter().map(decode).collect()
    }

    #[test]
    fn a_symbol_comes_with_all_that_it_needs() {
        let files = files(&Query::FileContainingSymbol("etcdserverpb.KV".to_owned()));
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
            assert!(
                !files(&Query::FileByFilename(format!("{package}.proto"))).is_empty(),
                "{package} has no file"
            );
        }
        assert!(find(&Query::FileByFilename("other.proto".to_owned())).is_none());
    }
}
