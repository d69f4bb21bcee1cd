//! axum's `get` and `post`, and utoipa's `routes!`, with the handler's type erased.
//!
//! axum wraps a handler in several generic services. For each of them, the compiler proves again that all futures
//! below the handler are `Send`, which takes a third of a console's compile time. Here every handler has the same type
//! before axum sees it.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, on};
use futures::future::BoxFuture;

/// The one type of all handlers' futures.
pub type ResponseFuture = BoxFuture<'static, Response>;

/// The one type of all handlers in [`routes!`](crate::routes), which needs them to be `Copy`.
pub struct HandlerFn<S>(pub fn(Request, S) -> ResponseFuture);

impl<S> Clone for HandlerFn<S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S> Copy for HandlerFn<S> {}

impl<S: 'static> Handler<(), S> for HandlerFn<S> {
    type Future = ResponseFuture;

    fn call(self, request: Request, state: S) -> ResponseFuture {
        self.0(request, state)
    }
}

type SharedHandler<S> = Arc<dyn Fn(Request, S) -> ResponseFuture + Send + Sync>;

/// Calls a handler with its extractors.
pub fn call<H: Handler<T, S>, T, S>(handler: H, request: Request, state: S) -> ResponseFuture {
    Box::pin(handler.call(request, state))
}

/// Routes `GET` and `HEAD` to a handler. Add other methods with `merge`.
pub fn get<H: Handler<T, S>, T, S: Clone + Send + Sync + 'static>(handler: H) -> MethodRouter<S> {
    route(MethodFilter::GET, Arc::new(move |request, state| call(handler.clone(), request, state)))
}

/// Routes `POST` to a handler.
pub fn post<H: Handler<T, S>, T, S: Clone + Send + Sync + 'static>(handler: H) -> MethodRouter<S> {
    route(MethodFilter::POST, Arc::new(move |request, state| call(handler.clone(), request, state)))
}

fn route<S: Clone + Send + Sync + 'static>(
    method: MethodFilter,
    handler: SharedHandler<S>,
) -> MethodRouter<S> {
    on(method, move |State(state): State<S>, request: Request| handler(request, state))
}

/// The documented handlers of one path, as `utoipa_axum::routes!` returns them.
#[macro_export]
macro_rules! routes {
    ($($handler:ident),+) => {{
        // Each variable shadows the function of the same name. utoipa still finds the function's documentation by that
        // name.
        $(let $handler = $crate::routing::HandlerFn(|request, state| $crate::routing::call($handler, request, state));)+
        utoipa_axum::routes!($($handler),+)
    }};
}
