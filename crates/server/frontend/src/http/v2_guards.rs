//! Applies the authentication, quota and limits of the gRPC services to the v2 API.

use http::request::Parts;
use quoin_api::error::Error;
use quoin_api_v2::{GuardFuture, QuotaCharge, RequestGuards};
use quoin_grpc::{Caller, Services};
use quoin_store::RequestUser;

pub(super) struct V2Guards<'a> {
    pub(super) services: &'a Services,
    pub(super) caller: &'a Caller,
}

impl RequestGuards for V2Guards<'_> {
    /// Authenticates a v2 request as a v3 user: by the name and password in `password`, or else by
    /// its token or certificate.
    fn log_in<'a>(
        &'a self,
        request: &'a Parts,
        password: Option<(String, String)>,
    ) -> GuardFuture<'a, RequestUser> {
        let Self { services, caller } = self;
        Box::pin(async move {
            if let Some((name, password)) = password {
                let view = services.member.view();
                let checked = services.auth.check_password(view.auth(), &name, &password).await;
                let auth_revision = checked?;
                caller.client.as_deref().inspect(|client| client.note_user(&name));
                return Ok(RequestUser { name, auth_revision });
            }

            services.authenticated(&caller.with_token_of(&request.headers)).await
        })
    }

    /// Counts a v2 request against the user's rate limit, and fails if it is exceeded.
    fn throttle(&self, user: &RequestUser) -> Result<(), Error> {
        self.services.throttle(user)
    }

    /// Reserves `bytes` of the storage quota for a v2 write, until the result is dropped.
    fn charge(&self, bytes: i64) -> GuardFuture<'_, QuotaCharge<'_>> {
        let Self { services, caller } = self;
        Box::pin(async move {
            let charge: QuotaCharge<'_> = Box::new(services.charge(bytes).await?);
            caller.client.as_deref().inspect(|client| client.count_write(bytes.unsigned_abs()));
            Ok(charge)
        })
    }
}
