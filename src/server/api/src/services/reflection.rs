//! gRPC reflection: lists the services and the `.proto` files that describe them.
//!
//! etcd has no reflection. Tools such as grpcurl and Postman use it; without it they need etcd's `.proto` files.
//!
//! It serves the versions `v1` and `v1alpha` of the protocol.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::stream;
use prost_reflect::FileDescriptor;
use quorate_http_server::Method;
use quorate_http_server::grpc::descriptors::POOL;
use quorate_http_server::grpc::status;
use quorate_proto::grpc::reflection::server_reflection_request::MessageRequest;
use quorate_proto::grpc::reflection::server_reflection_response::MessageResponse;
use quorate_proto::grpc::reflection::{
    ErrorResponse, ExtensionNumberResponse, FileDescriptorResponse, ListServiceResponse, ServerReflectionRequest,
    ServerReflectionResponse, ServiceResponse,
};
use quorate_runtime::select;
use quorate_types::Error;
use tonic::Code;

use crate::calls::leader_watch::LeaderLost;
use crate::calls::messages::{Chunk, Messages, until_leader_lost};
use crate::calls::request_stream::RequestStream;
use crate::state::Api;

impl Api {
    /// ServerReflection.ServerReflectionInfo.
    pub(crate) fn reflection(self: Arc<Self>, incoming: RequestStream, leader_lost: LeaderLost) -> Messages {
        let responses = stream::try_unfold((incoming, self), |(mut incoming, api)| async move {
            let request: Option<ServerReflectionRequest> = select! {
                biased;
                () = api.stopped() => return Err(status(Error::Stopped)),
                request = incoming.next() => request?,
            };
            let Some(request) = request else { return Ok(None) };
            let response = ServerReflectionResponse {
                valid_host: request.host.clone(),
                message_response: Some(respond(request.message_request.as_ref())),
                original_request: Some(request),
            };
            Ok(Some((Chunk::encode(&response)?, (incoming, api))))
        });
        until_leader_lost(Box::pin(responses), leader_lost)
    }
}

fn respond(asked: Option<&MessageRequest>) -> MessageResponse {
    let not_found = |what: String| error(Code::NotFound, what);
    match asked {
        Some(MessageRequest::ListServices(_)) => MessageResponse::ListServicesResponse(services()),
        Some(MessageRequest::FileByFilename(name)) => match POOL.get_file_by_name(name) {
            Some(file) => described(&file),
            None => not_found(format!("no file {name:?}")),
        },
        Some(MessageRequest::FileContainingSymbol(symbol)) => match file_of(symbol) {
            Some(file) => described(&file),
            None => not_found(format!("no symbol {symbol:?}")),
        },
        Some(MessageRequest::AllExtensionNumbersOfType(name)) => match POOL.get_message_by_name(name) {
            Some(message) => MessageResponse::AllExtensionNumbersResponse(ExtensionNumberResponse {
                base_type_name: name.clone(),
                extension_number: message.extensions().map(|extension| extension.number() as i32).collect(),
            }),
            None => not_found(format!("no message {name:?}")),
        },
        Some(MessageRequest::FileContainingExtension(asked)) => {
            not_found(format!("{:?} has no extension {}", asked.containing_type, asked.extension_number))
        }
        None => error(Code::InvalidArgument, "the request is empty".to_owned()),
    }
}

fn error(code: Code, error_message: String) -> MessageResponse {
    MessageResponse::ErrorResponse(ErrorResponse { error_code: code as i32, error_message })
}

/// The services that this server has. The `.proto` files also describe services that it does not have.
fn services() -> ListServiceResponse {
    let names: BTreeSet<&str> = Method::ALL.iter().map(|method| method.service()).collect();
    let service = names.into_iter().map(|name| ServiceResponse { name: name.to_owned() }).collect();
    ListServiceResponse { service }
}

/// The file that defines a service, method, message, field or enum.
fn file_of(symbol: &str) -> Option<FileDescriptor> {
    let whole = |name: &str| {
        let message = POOL.get_message_by_name(name).map(|message| message.parent_file());
        let in_enum = || POOL.get_enum_by_name(name).map(|names| names.parent_file());
        let in_service = || POOL.get_service_by_name(name).map(|service| service.parent_file());
        message.or_else(in_enum).or_else(in_service)
    };
    whole(symbol).or_else(|| {
        // A method of a service, or a field of a message.
        let (parent, part) = symbol.rsplit_once('.')?;
        let method =
            POOL.get_service_by_name(parent).is_some_and(|service| service.methods().any(|m| m.name() == part));
        let field =
            || POOL.get_message_by_name(parent).is_some_and(|message| message.get_field_by_name(part).is_some());
        if method || field() { whole(parent) } else { None }
    })
}

/// A file and all files that it imports.
fn described(file: &FileDescriptor) -> MessageResponse {
    let (mut seen, mut waiting, mut files) = (BTreeSet::new(), vec![file.clone()], Vec::new());
    while let Some(file) = waiting.pop() {
        if seen.insert(file.name().to_owned()) {
            files.push(file.encode_to_vec().into());
            waiting.extend(file.dependencies());
        }
    }
    MessageResponse::FileDescriptorResponse(FileDescriptorResponse { file_descriptor_proto: files })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use prost_reflect::DescriptorPool;

    use super::*;

    fn files(response: MessageResponse) -> Vec<Bytes> {
        match response {
            MessageResponse::FileDescriptorResponse(files) => files.file_descriptor_proto,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn reflection_lists_the_services_of_this_server() {
        let names: Vec<String> = services().service.into_iter().map(|service| service.name).collect();
        assert!(names.iter().any(|name| name == "etcdserverpb.KV"), "{names:?}");
        assert!(names.iter().any(|name| name == "grpc.reflection.v1.ServerReflection"), "{names:?}");
    }

    #[test]
    fn the_files_for_a_symbol_include_all_their_imports() {
        for symbol in [
            "etcdserverpb.KV",
            "etcdserverpb.KV.Range",
            "etcdserverpb.PutRequest",
            "mvccpb.KeyValue.key",
            "etcdserverpb.AlarmType",
        ] {
            let mut files = files(respond(Some(&MessageRequest::FileContainingSymbol(symbol.to_owned()))));
            // A file must come after those that it imports.
            files.reverse();
            let mut set = prost_reflect::prost_types::FileDescriptorSet::default();
            for file in files {
                set.file.push(prost::Message::decode(file).unwrap());
            }
            let mut pool = DescriptorPool::new();
            pool.add_file_descriptor_set(set).unwrap_or_else(|error| panic!("{symbol}: {error}"));
        }
        for nothing in ["etcdserverpb.KV.Drop", "nothing", "etcdserverpb.PutRequest.x"] {
            let response = respond(Some(&MessageRequest::FileContainingSymbol(nothing.to_owned())));
            assert!(
                matches!(&response, MessageResponse::ErrorResponse(error) if error.error_code == 5),
                "{response:?}"
            );
        }
        assert!(!files(respond(Some(&MessageRequest::FileByFilename("kv.proto".to_owned())))).is_empty());
    }
}
