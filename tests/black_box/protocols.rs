//! HTTP, gRPC, the JSON gateway, the peer port and the proxies.

mod grpc_proxy;
mod grpc_transport;
mod h2spec;
mod http1;
mod http_endpoints;
mod json_gateway;
mod peer_port;
mod sockets;
mod tcp_gateway;
