//! The JSON API below `/api/v1/`. Fields and parameters may be added, but must not change.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use admin_commands::ImageArgument;
use axum::extract::rejection::JsonRejection;
use axum::extract::{DefaultBodyLimit, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use clap::ValueEnum;
use daemon::runtime::one_line;
use oci::ImageReference;
use proto::tag_rules::Edit;
use proto::traffic::Period;
use reports::explain::digest;
use reports::monitor::Monitor;
use reports::tags::{History, TaggedImage};
use reports::{ReportError, images, proxy_name, pulls, removals, running_pulls, traffic};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::actions::{Actions, Verb};

/// Default and maximum number of entries in one page of a list.
const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 1000;
/// An action names one image.
const BODY_BYTES_MAX: usize = 4096;
/// Maximum number of concurrent actions. Each may start a process.
const ACTIONS_MAX: usize = 4;
/// Timeout of an action, with its wait for other actions. A source registry has half a minute for a check.
const ACTION_TIMEOUT: Duration = Duration::from_secs(50);

struct Api {
    monitor: Arc<Monitor>,
    actions: Arc<dyn Actions>,
    running_actions: Semaphore,
}

type Shared = State<Arc<Api>>;
type Reply = Result<Json<Value>, ApiError>;

/// A failed request. Its body is `{"error": "..."}`.
#[derive(Debug)]
pub(crate) struct ApiError {
    status: StatusCode,
    message: String,
}

pub(crate) fn router(monitor: Arc<Monitor>, actions: Arc<dyn Actions>) -> Router {
    let api = Api {
        monitor,
        actions,
        running_actions: Semaphore::new(ACTIONS_MAX),
    };
    Router::new()
        .route("/status", get(get_status))
        .route("/traffic", get(get_traffic))
        .route("/images", get(get_images))
        .route("/image", get(get_image))
        .route("/sources", get(get_sources))
        .route("/removals", get(get_removals))
        .route("/pulls", get(get_pulls))
        .route("/running-pulls", get(get_running_pulls))
        .route("/prefetches", get(get_prefetches))
        .route("/actions", post(act).layer(DefaultBodyLimit::max(BODY_BYTES_MAX)))
        .method_not_allowed_fallback(async || {
            ApiError::new(
                StatusCode::METHOD_NOT_ALLOWED,
                "use POST for actions, and GET otherwise",
            )
        })
        .with_state(Arc::new(api))
}

async fn get_status(State(api): Shared) -> Reply {
    let status = api.monitor.cluster().status().await?;
    let mut document = json!(status);
    document["environment"] = json!(status.environment);
    let nodes = api.monitor.cluster().nodes();
    document["name"] = json!(nodes.name());
    document["proxy_address"] = json!(nodes.proxy().first());
    Ok(Json(document))
}

async fn get_traffic(State(api): Shared, Query(parameters): Query<Parameters>) -> Reply {
    Ok(Json(json!(
        traffic::fetch(api.monitor.cluster(), parameters.period()?).await?
    )))
}

async fn get_images(State(api): Shared, Query(parameters): Query<Parameters>) -> Reply {
    let only = parameters.text("only").split(',').filter(|filter| !filter.is_empty());
    let query = images::Query {
        search: parameters.text("query").to_owned(),
        registry: parameters.get("registry").map(str::to_owned),
        only: only.map(|filter| choice("only", filter)).collect::<Result<_, _>>()?,
        sort: choice("sort", parameters.get("sort").unwrap_or("outlook"))?,
        reverse: parameters.parse("reverse", "true or false")?.unwrap_or(false),
    };
    let (offset, limit) = parameters.range()?;
    let snapshot = api.monitor.images().await?;
    let catalog = &snapshot.catalog;
    let (total, rows) = match parameters.parse("grouped", "true or false")? {
        Some(true) => catalog.select_grouped(&query, offset, limit),
        _ => catalog.select(&query, offset, limit),
    };
    Ok(Json(json!({
        "images": rows,
        "total": total,
        "summary": catalog.tally(),
        "loading": snapshot.is_loading,
        "caveat": snapshot.caveat(),
        "listed_at_ms": snapshot.listed_at_ms,
    })))
}

async fn get_image(State(api): Shared, Query(parameters): Query<Parameters>) -> Reply {
    let image = match api.parse_image(parameters.text("name"))? {
        ImageArgument::Image(image) => image,
        ImageArgument::Digest(digest) => api.image_with_digest(digest.as_str()).await?,
        ImageArgument::ShortDigest(prefix) => api.image_with_digest(&prefix).await?,
    };
    Ok(Json(json!(api.monitor.image(image).await?)))
}

async fn get_sources(State(api): Shared, Query(parameters): Query<Parameters>) -> Reply {
    let (sources, is_loading) = api.monitor.sources(parameters.period()?).await?;
    Ok(Json(json!({"sources": sources, "loading": is_loading})))
}

async fn get_removals(State(api): Shared, Query(parameters): Query<Parameters>) -> Reply {
    let (offset, limit) = parameters.range()?;
    let all = removals::list(api.monitor.cluster(), parameters.text("query")).await?;
    let page: Vec<_> = all.iter().skip(offset).take(limit).collect();
    Ok(Json(json!({"removals": page, "total": all.len()})))
}

async fn get_pulls(State(api): Shared, Query(parameters): Query<Parameters>) -> Reply {
    let pulls = pulls::search(api.monitor.cluster(), parameters.text("query"), parameters.range()?.1).await?;
    let mut document = json!(pulls);
    document["gaps"] = json!(pulls.gaps());
    Ok(Json(document))
}

async fn get_running_pulls(State(api): Shared, Query(parameters): Query<Parameters>) -> Reply {
    let (offset, limit) = parameters.range()?;
    let all = running_pulls::list(api.monitor.cluster()).await;
    let page: Vec<_> = all.iter().skip(offset).take(limit).collect();
    Ok(Json(json!({"pulls": page, "total": all.len()})))
}

async fn get_prefetches(State(api): Shared) -> Reply {
    let cluster = api.monitor.cluster();
    let all = match cluster.api() {
        Some(_) => cluster.prefetches().await?,
        None => Vec::new(),
    };
    Ok(Json(json!({"prefetches": all})))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Action {
    verb: AnyVerb,
    image: String,
    /// The digest for `freeze`, or the duration for `cool_down`.
    #[serde(default)]
    value: String,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum AnyVerb {
    Warm,
    Pin,
    Unpin,
    Check,
    Remove,
    Freeze,
    Rollback,
    Unfreeze,
    CoolDown,
}

async fn act(State(api): Shared, action: Result<Json<Action>, JsonRejection>) -> Reply {
    let Json(action) = action.map_err(|rejection| ApiError::new(rejection.status(), rejection.body_text()))?;
    let (verb, ImageArgument::Image(image)) = (action.verb, api.parse_image(&action.image)?) else {
        return Err(ApiError::new(
            StatusCode::BAD_REQUEST,
            "a digest alone is not enough: write NAME:TAG or NAME@DIGEST",
        ));
    };
    let result = timeout(ACTION_TIMEOUT, api.perform(verb, &image, action.value.trim())).await;
    api.monitor.note_change();
    let timed_out = |_| {
        ApiError::new(
            StatusCode::GATEWAY_TIMEOUT,
            "timed out: look at the image to see the result",
        )
    };
    let message = format!("{} {}", image.canonical(), result.map_err(timed_out)??);
    tracing::info!(?verb, image = image.canonical(), "action performed");
    Ok(Json(json!({"message": message})))
}

impl Api {
    async fn perform(&self, verb: AnyVerb, image: &ImageReference, value: &str) -> Result<String, ApiError> {
        let _running = self.running_actions.acquire().await;
        let (tag, rules) = (|| TaggedImage::of(image).map_err(conflict), self.actions.rules());
        match verb {
            AnyVerb::Warm => self.change_image(Verb::Warm, image).await,
            AnyVerb::Pin => self.change_image(Verb::Pin, image).await,
            AnyVerb::Unpin => self.change_image(Verb::Unpin, image).await,
            AnyVerb::Check => self.change_image(Verb::Check, image).await,
            AnyVerb::Remove => self.change_image(Verb::Remove, image).await,
            AnyVerb::Freeze if value.is_empty() => self.freeze(&tag()?, History::current).await,
            AnyVerb::Freeze => self.freeze(&tag()?, |history| history.version(value)).await,
            AnyVerb::Rollback => self.freeze(&tag()?, History::previous).await,
            AnyVerb::Unfreeze => self.unfreeze(&tag()?).await,
            AnyVerb::CoolDown => {
                let edit = Edit {
                    cool_down: Some(value.to_owned()),
                    ..Edit::of(tag()?.tag.into())
                };
                edit.apply(&[])
                    .map_err(|error| ApiError::new(StatusCode::BAD_REQUEST, error.to_string()))?;
                rules.edit(&image.repository, &edit).await?;
                Ok(match value {
                    "" => "has no cool-down of its own".to_owned(),
                    duration => format!("has a cool-down of {duration}"),
                })
            }
        }
    }

    /// Freezes a tag at the digest that `choose` takes from its history.
    async fn freeze(
        &self,
        tag: &TaggedImage,
        choose: impl FnOnce(&History) -> Result<&str, ReportError>,
    ) -> Result<String, ApiError> {
        let details = self.monitor.image(tag.reference()).await?;
        let history = History::new(tag, details.explanation.history).map_err(conflict)?;
        Ok(tag
            .freeze(self.actions.rules(), choose(&history).map_err(conflict)?)
            .await?)
    }

    async fn unfreeze(&self, tag: &TaggedImage) -> Result<String, ApiError> {
        // A tag can be frozen although the cache does not know it.
        if let Ok(details) = self.monitor.image(tag.reference()).await
            && let Ok(history) = History::new(tag, details.explanation.history)
        {
            history.check_unfreeze().map_err(conflict)?;
        }
        Ok(tag.unfreeze(self.actions.rules()).await?)
    }

    async fn change_image(&self, verb: Verb, image: &ImageReference) -> Result<String, ApiError> {
        let obstacle = match verb {
            Verb::Check if image.digest.is_some() => Some("is named by digest, so it cannot change".to_owned()),
            Verb::Check | Verb::Remove => match self.monitor.image(image.clone()).await? {
                details if verb == Verb::Remove && details.why_it_stays.is_some() => details.why_it_stays,
                details if details.explanation.digest.is_none() && details.cached_image.is_none() => {
                    Some("is not cached".to_owned())
                }
                _ => None,
            },
            Verb::Warm | Verb::Pin | Verb::Unpin => None,
        };
        match obstacle {
            Some(obstacle) => Err(ApiError::new(
                StatusCode::CONFLICT,
                format!("{} {obstacle}", image.canonical()),
            )),
            None => Ok(self.actions.perform(verb, image).await?),
        }
    }

    /// Accepts the same forms as the command line.
    fn parse_image(&self, text: &str) -> Result<ImageArgument, ApiError> {
        let bad_request = |message: String| ApiError::new(StatusCode::BAD_REQUEST, message);
        if text.split_whitespace().count() != 1 {
            return Err(bad_request(format!("{text:?} is not one image, such as nginx:1.27")));
        }
        Ok(match text.parse().map_err(bad_request)? {
            ImageArgument::Image(image) => {
                ImageArgument::Image(proxy_name::without_proxy(image, self.monitor.cluster().nodes().proxy()))
            }
            digest => digest,
        })
    }

    async fn image_with_digest(&self, prefix: &str) -> Result<ImageReference, ApiError> {
        let snapshot = self.monitor.all_images().await?;
        let chosen = digest::choose(snapshot.catalog.known(), prefix);
        chosen.map_err(|error| ApiError::new(StatusCode::NOT_FOUND, one_line(&error)))
    }
}

/// The parameters of a request. An empty parameter counts as absent.
#[derive(Deserialize)]
#[serde(transparent)]
struct Parameters(HashMap<String, String>);

impl Parameters {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    fn text(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default()
    }

    fn parse<T: std::str::FromStr>(&self, name: &str, expected: &str) -> Result<Option<T>, ApiError> {
        self.get(name)
            .map(str::parse)
            .transpose()
            .map_err(|_| invalid(name, expected))
    }

    fn period(&self) -> Result<Period, ApiError> {
        let names = Period::ALL.map(Period::name).join(", ");
        Ok(self.parse("period", &format!("one of {names}"))?.unwrap_or_default())
    }

    /// Returns `offset` and `limit`.
    fn range(&self) -> Result<(usize, usize), ApiError> {
        let offset = self.parse("offset", "a number from 0")?.unwrap_or(0);
        match self.parse("limit", "a number from 0")?.unwrap_or(LIMIT_DEFAULT) {
            limit @ ..=LIMIT_MAX => Ok((offset, limit)),
            _ => Err(invalid("limit", &format!("at most {LIMIT_MAX}"))),
        }
    }
}

/// Parses a value with the same words as the command line.
fn choice<T: ValueEnum>(name: &str, value: &str) -> Result<T, ApiError> {
    T::from_str(value, true).map_err(|_| {
        let values = T::value_variants().iter().filter_map(T::to_possible_value);
        let names: Vec<String> = values.map(|value| value.get_name().to_owned()).collect();
        invalid(name, &format!("one of {}", names.join(", ")))
    })
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn conflict(error: ReportError) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, one_line(&error))
}

fn invalid(name: &str, expected: &str) -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, format!("parameter {name} must be {expected}"))
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { status, message }
    }
}

impl From<ReportError> for ApiError {
    fn from(error: ReportError) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, one_line(&error))
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(json!({"error": self.message}))).into_response()
    }
}
