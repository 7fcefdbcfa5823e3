//! Handlers for one-time login codes.

use std::time::Instant;

use vatra_api_types::routes::{Login, OfferLogin, Operation};
use vatra_api_types::{LoginBody, LoginCode, LoginToken, Problem};

use crate::context::Call;
use crate::middleware::audit::audit_failed_authentication;
use crate::middleware::auth::bearer;
use crate::middleware::login_codes::CODE_TTL;
use crate::response::{Handled, Reply};
use crate::service::Service;

const CODE_BYTES: usize = 16;

pub(crate) async fn create_code<S: Service>(call: Call<S>, _: OfferLogin) -> Handled<LoginCode> {
    let mut random = [0; CODE_BYTES];
    getrandom::fill(&mut random)
        .map_err(|error| Problem::fault(format!("failed to generate random bytes: {error}")))?;
    let code = hex::encode(random);
    call.api.shared.logins.login(&code, bearer(call.request.headers())?, Instant::now());
    Ok(Reply::json(&LoginCode { code, valid_for_seconds: CODE_TTL.as_secs() }))
}

pub(crate) async fn exchange_code<S: Service>(
    call: Call<S>,
    Login { body: LoginBody { code } }: Login,
) -> Handled<LoginToken> {
    let token = call.api.shared.logins.redeem(&code, Instant::now());
    let Some(token) = token.and_then(|token| String::from_utf8(token.to_vec()).ok()) else {
        audit_failed_authentication(call.service(), call.caller.source(), Operation::Login, "invalid login code");
        // Throttle like a failed token authentication, to limit guessing.
        tokio::time::sleep(call.api.shared.authenticator.throttle_failure()).await;
        return Err(Problem::unauthorized("login code is unknown, already used or expired"));
    };
    Ok(Reply::json(&LoginToken { token }))
}
