//! What a control process answers: the API while it leads, else where the leader is.

use std::sync::{Arc, Mutex, PoisonError};

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use registry::{NotLeader, ProblemCode};
use tower::ServiceExt as _;

use crate::leader::election::Seat;
use crate::policy::decide::problem;

/// What it answers now.
pub(crate) enum Answers {
    /// It leads.
    Api(Router, Arc<Seat>),
    /// Another one does, there.
    Elsewhere(String),
    /// Nobody, as far as is known here, and why.
    Nobody(String),
}

/// The one place where this is changed.
pub(crate) struct Front(Mutex<Answers>);

impl Front {
    /// Nobody leads yet.
    pub fn new() -> Arc<Front> {
        Arc::new(Front(Mutex::new(Answers::Nobody("this process has just started".to_owned()))))
    }

    /// From now on.
    pub fn set(&self, answers: Answers) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = answers;
    }

    /// Whether this has not been the reason why nobody leads.
    pub fn is_news(&self, reason: &str) -> bool {
        let now = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        !matches!(&*now, Answers::Nobody(known) if known == reason)
    }

    fn now(&self) -> Result<Router, NotLeader> {
        let refuse = |message: String, leader: Option<String>| {
            Err(NotLeader { problem: problem(ProblemCode::NotLeader, message), leader })
        };
        match &*self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            Answers::Api(api, seat) if seat.is_sure() => Ok(api.clone()),
            Answers::Api(..) => {
                let message = "this control process cannot confirm that it is the leader: the control \
                     store is not responding; commits are not affected";
                refuse(message.to_owned(), None)
            }
            Answers::Elsewhere(leader) => refuse(
                format!("this control process is not the leader; the leader is at {leader}"),
                Some(leader.clone()),
            ),
            Answers::Nobody(reason) => refuse(
                format!("no control-plane leader yet ({reason}); retry in a few seconds"),
                None,
            ),
        }
    }
}

/// Every path.
pub(crate) fn routes(front: Arc<Front>) -> Router {
    Router::new().fallback(answer).with_state(front)
}

async fn answer(State(front): State<Arc<Front>>, request: Request) -> Response {
    match front.now() {
        Ok(api) => api.oneshot(request).await.into_response(),
        Err(refusal) => (StatusCode::SERVICE_UNAVAILABLE, Json(refusal)).into_response(),
    }
}
