//! The admin server: metrics, health and topics, over HTTP and read-only.

mod admission;
mod connections;
mod scrape;

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::middleware::map_request;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use quire_base::http::is_own_host;
use quire_base::tasks::{blocking, spawn};
use quire_engine::controller::image::Partition;
use quire_handlers::context::Context;
use quire_handlers::describe;
use quire_node::progress::{StartPhase, StartProgress};
use quire_node::shutdown::StopSignal;
use quire_protocol::{CollectBTree, TopicId, TopicPartition, command, sentence};
use quire_services::metrics::Page;
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use admission::{Ends, Refusal, admit};

/// The running server. It ends when this is dropped.
pub(crate) struct AdminServer {
    admin: AdminState,
    end: StopSignal,
    served: JoinHandle<()>,
}

#[derive(Clone)]
struct AdminState {
    /// Set once the broker is registered.
    context: Arc<OnceLock<Arc<Context>>>,
    progress: StartProgress,
}

/// Status 503, with the reason.
struct Unavailable(String);

/// A bound socket, so that its address is known and reserved before anything else starts.
pub(crate) struct AdminListener(TcpListener);

impl AdminListener {
    pub(crate) async fn bind(address: SocketAddr) -> io::Result<AdminListener> {
        TcpListener::bind(address).await.map(AdminListener)
    }

    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    /// Serves from before the broker opens its logs until after it has closed them.
    pub(crate) fn serve(self, progress: StartProgress) -> AdminServer {
        let admin = AdminState { context: Arc::default(), progress };
        let mut router = Router::new()
            .route("/metrics", get(metrics))
            .route("/healthz", get(healthz))
            .route("/readyz", get(readyz))
            .route("/topics", get(list_topics))
            .with_state(admin.clone());
        // On other addresses, monitoring uses names that the broker cannot know.
        if self.address().is_ok_and(|address| address.ip().to_canonical().is_loopback()) {
            router = router.layer(map_request(check_host));
        }
        let (end, mut ending) = StopSignal::new();
        let service = router.into_make_service_with_connect_info::<Ends>();
        let serving = axum::serve(connections::LimitedListener::new(self.0), service)
            .with_graceful_shutdown(async move { ending.wait_for_stop().await });
        let served = spawn(async move {
            if let Err(error) = serving.await {
                tracing::error!(%error, "the admin server failed");
            }
        });
        AdminServer { admin, end, served }
    }
}

impl AdminServer {
    /// Serves the broker's state from now on.
    pub(crate) fn attach(&self, context: Arc<Context>) {
        self.admin.context.get_or_init(|| context);
    }

    /// Finishes open requests for at most `time`, and releases the port.
    pub(crate) async fn close(mut self, time: Duration) {
        self.end.request();
        if timeout(time, &mut self.served).await.is_err() {
            self.served.abort();
            let _ = self.served.await;
        }
    }
}

impl AdminState {
    fn context(&self) -> Result<&Arc<Context>, Unavailable> {
        self.context.get().ok_or_else(|| self.starting_error())
    }

    fn starting_error(&self) -> Unavailable {
        Unavailable(format!("starting: {}", self.progress.phase()))
    }

    fn check_health(&self) -> Result<(), Unavailable> {
        if let Some(stall) = self.progress.find_stall() {
            return Err(Unavailable(format!("{stall}: start the broker again")));
        }
        match self.context.get().is_some_and(|context| context.metadata.quorum().has_failed) {
            true => Err(Unavailable("the metadata log failed: start the broker again".to_owned())),
            false => Ok(()),
        }
    }

    fn check_readiness(&self) -> Result<(), Unavailable> {
        self.check_health()?;
        let context = self.context()?;
        let why = if context.stopping.is_requested() {
            "stopping"
        } else if self.progress.phase() != StartPhase::Serving {
            return Err(self.starting_error());
        } else if context.cluster.is_removed() {
            "removed from the cluster"
        } else if context.cluster.has_lost_controller() && context.cluster.is_disk_hung() {
            "the disk hangs, and the metadata is outdated"
        } else if context.cluster.has_lost_controller() {
            "no controller answers: the cluster has no quorum, or this broker is cut off from it"
        } else if !context.metadata.image().is_active(context.identity.broker) {
            "fenced by the controller"
        } else {
            return Ok(());
        };
        Err(Unavailable(why.to_owned()))
    }
}

impl IntoResponse for Unavailable {
    fn into_response(self) -> Response {
        (StatusCode::SERVICE_UNAVAILABLE, self.0 + "\n").into_response()
    }
}

/// Keeps web pages from reading a server on loopback. Browsers always send `Host`, and some health checks do not.
async fn check_host(request: Request) -> Result<Request, (StatusCode, &'static str)> {
    let host = request.headers().get(header::HOST);
    if host.is_some_and(|host| !is_own_host(host.to_str().unwrap_or_default(), &[])) {
        let why = "the admin server is on loopback, so the host must be localhost or an IP address\n";
        return Err((StatusCode::MISDIRECTED_REQUEST, why));
    }
    Ok(request)
}

async fn metrics(
    State(admin): State<AdminState>,
    ConnectInfo(ends): ConnectInfo<Ends>,
    headers: HeaderMap,
) -> Result<Response, Refusal> {
    let mut page = match admin.context.get() {
        Some(context) => {
            admit(&context.settings, ends, &headers).await?;
            scrape::scrape(Arc::clone(context)).await
        }
        None => Page::appending_to(String::new()),
    };
    page.add_scalar(
        "quire_ready",
        "1 if /readyz reports that the broker is ready.",
        u8::from(admin.check_readiness().is_ok()),
    );
    Ok(([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], page.finish()).into_response())
}

/// Handles the liveness probe, which fails only if a restart of the broker would help.
async fn healthz(State(admin): State<AdminState>) -> Result<&'static str, Unavailable> {
    admin.check_health().map(|()| "ok\n")
}

/// Whether clients should be sent to this broker. With `?in_sync`, also whether the next broker of a rolling restart may stop.
async fn readyz(
    State(admin): State<AdminState>,
    ConnectInfo(ends): ConnectInfo<Ends>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<&'static str, Unavailable> {
    admin.check_readiness()?;
    let query = uri.query().unwrap_or_default();
    if !has_in_sync_param(query) {
        return Ok("ready\n");
    }

    let context = admin.context()?;
    let status = &context.features.status;
    let why: String = if query.split('&').any(|part| part == "scope=broker") {
        let Err(why) = status.check_own_replicas().await else {
            return Ok("ready, and this broker's replicas are in sync\n");
        };
        why
    } else {
        let Err(why) = status.check_safe_to_stop().await else {
            return Ok("ready and in sync: the next broker may stop\n");
        };
        why.into()
    };

    // The reason can name a partition.
    Err(Unavailable(match admit(&context.settings, ends, &headers).await {
        Ok(()) => why,
        Err(_) => sentence!("not in sync; for the reason: {}", command!("cluster ready")).into(),
    }))
}

/// Some HTTP clients cannot send a parameter without a value.
fn has_in_sync_param(query: &str) -> bool {
    let mut parameters = query.split('&').map(|part| part.split_once('=').unwrap_or((part, "")));
    parameters.any(|(name, value)| name == "in_sync" && !matches!(value, "false" | "0"))
}

#[derive(Serialize)]
struct TopicView {
    name: String,
    id: String,
    replicas: u32,
    config: std::collections::BTreeMap<String, String>,
    partitions: Vec<PartitionView>,
}

#[derive(Serialize)]
struct PartitionView {
    partition: u32,
    leader: Option<u32>,
    leader_epoch: u32,
    log_start_offset: u64,
    high_watermark: u64,
    log_end_offset: u64,
    size_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<ErrorView>,
}

#[derive(Serialize)]
struct ErrorView {
    code: &'static str,
    message: String,
}

async fn list_topics(
    State(admin): State<AdminState>,
    ConnectInfo(ends): ConnectInfo<Ends>,
    headers: HeaderMap,
) -> axum::response::Result<Response> {
    let context = Arc::clone(admin.context()?);
    admit(&context.settings, ends, &headers).await?;
    let json =
        blocking(move || serde_json::to_vec(&topic_views(&context)).expect("the map has string keys")).await;
    Ok(([(header::CONTENT_TYPE, "application/json")], json).into_response())
}

fn topic_views(context: &Context) -> Vec<TopicView> {
    let image = context.metadata.image();
    let views = image.topics().map(|topic| {
        let view = |partition: &Arc<Partition>| partition_view(context, topic.id, partition);
        TopicView {
            name: topic.name.to_string(),
            id: topic.id.to_string(),
            replicas: topic.replicas,
            config: topic.config.entries().map(|(key, value)| (key.to_owned(), value)).collect_map(),
            partitions: topic.partitions.iter().map(view).collect(),
        }
    });
    views.collect()
}

fn partition_view(context: &Context, topic: TopicId, partition: &Partition) -> PartitionView {
    let log = describe::log_state(context, TopicPartition { topic, partition: partition.index });
    PartitionView {
        partition: partition.index.0,
        leader: partition.leader.map(|leader| leader.0),
        leader_epoch: partition.leader_epoch.0,
        log_start_offset: log.log_start.0,
        high_watermark: log.high_watermark.0,
        log_end_offset: log.log_end.0,
        size_bytes: log.size_bytes,
        error: log.error.map(|error| ErrorView { code: error.code.name(), message: error.message.into() }),
    }
}
