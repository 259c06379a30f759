//! An in-process S3 server that stores its buckets in a directory.

use std::path::Path;

use async_trait::async_trait;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use s3s::auth::SimpleAuth;
use s3s::route::S3Route;
use s3s::service::S3ServiceBuilder;
use s3s::{Body, S3Error, S3ErrorCode, S3Request, S3Response, S3Result};
use s3s_fs::FileSystem;
use tokio::net::TcpListener;
use tonic::codegen::http::{Extensions, HeaderMap, Method, Uri};

/// Returns the error with which the server rejects a put with the given headers, or `None` to
/// accept the put.
pub(crate) type PutFilter = fn(&HeaderMap) -> Option<S3ErrorCode>;

struct PutFilterRoute(PutFilter);

#[async_trait]
impl S3Route for PutFilterRoute {
    fn is_match(&self, method: &Method, _: &Uri, headers: &HeaderMap, _: &mut Extensions) -> bool {
        method == Method::PUT && (self.0)(headers).is_some()
    }

    async fn call(&self, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        let code = (self.0)(&request.headers).unwrap();
        let message =
            "Content-MD5 OR x-amz-checksum- HTTP header is required, or a header is not known";
        Err(S3Error::with_message(code, message))
    }
}

/// Starts an S3 server whose buckets are the subdirectories of `root`. Returns the environment
/// variables that point `kv` to it.
pub(crate) async fn serve(root: &Path, filter: PutFilter) -> Vec<(&'static str, String)> {
    let mut service = S3ServiceBuilder::new(FileSystem::new(root).unwrap());
    service.set_auth(SimpleAuth::from_single("someone", "secret"));
    service.set_route(PutFilterRoute(filter));
    let service = service.build();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let server = Builder::new(TokioExecutor::new());
            let connection = server.serve_connection(TokioIo::new(socket), service.clone());
            tokio::spawn(connection.into_owned());
        }
    });
    vec![
        ("NO_PROXY", "127.0.0.1".to_owned()),
        ("AWS_ENDPOINT_URL", url),
        ("AWS_ACCESS_KEY_ID", "someone".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", "secret".to_owned()),
    ]
}
