//! Logs a new connection in with a provider's credentials, and decides what to try after a rejection (T19).

use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::{BoxFuture, TryFutureExt as _};

use super::credentials::{Credentials, CredentialsProvider};
use crate::node::{Fault, Reason};
use crate::redis::wire::config::Config;
use crate::redis::wire::last_good::Answer;
use crate::redis::wire::stage::Stage;

/// The credentials of one connection attempt. The default is for a node without a provider.
#[derive(Default)]
pub(crate) struct Login {
    provided: Option<Box<Provided>>,
    /// What to say instead of `WRONGPASS` if the server rejects the URL's credentials.
    rejection_hint: Option<&'static str>,
}

struct Provided {
    source: Source,
    first: Answer<Credentials>,
    /// Whether the source may have other credentials than `first` already.
    may_be_outdated: bool,
    /// The credentials that the server has accepted after it had rejected `first`.
    replacement: OnceLock<Answer<Credentials>>,
}

/// Where a node's credentials come from.
pub(super) struct Source {
    pub(super) provider: CredentialsProvider,
    /// The user name in the URL, for credentials without one.
    pub(super) username: Option<String>,
    pub(super) connect_timeout: Duration,
    /// Explains the provider's error.
    pub(super) describe: fn(String) -> Reason,
}

impl Source {
    /// Returns the login for a new connection.
    pub(super) async fn login(self) -> Result<Login, Fault> {
        Ok(match self.provider.inherited() {
            Some(answer) => self.with(answer, true),
            None => {
                let (answer, is_file) = (self.read().await?, self.provider.is_file());
                self.with(answer, is_file)
            }
        })
    }

    /// Returns a login with new credentials, for an open connection.
    pub(super) async fn renewal(self) -> Result<Login, Fault> {
        let answer = self.provider.provide().await.map_err(|error| self.fault(error))?;
        Ok(self.with(answer, false))
    }

    fn with(self, first: Answer<Credentials>, may_be_outdated: bool) -> Login {
        let provided = Provided {
            source: self,
            first,
            may_be_outdated,
            replacement: OnceLock::new(),
        };
        Login {
            provided: Some(Box::new(provided)),
            rejection_hint: None,
        }
    }

    async fn read(&self) -> Result<Answer<Credentials>, Fault> {
        let answer = self.provider.provide_or_reuse(self.connect_timeout).await;
        answer.map_err(|error| self.fault(error))
    }

    fn fault(&self, error: String) -> Fault {
        Fault::disconnected((self.describe)(error))
    }

    fn configure(&self, config: &Config, credentials: &Credentials) -> Config {
        Config {
            username: credentials.username.clone().or_else(|| self.username.clone()),
            password: Some(credentials.password.clone()),
            ..config.clone()
        }
    }
}

impl Login {
    /// Returns the login with the credentials in the node's URL.
    pub(super) fn from_url(rejection_hint: Option<&'static str>) -> Login {
        Login {
            provided: None,
            rejection_hint,
        }
    }

    /// Returns `config` with the credentials that the server has accepted, or else with the first ones to
    /// try.
    pub(crate) fn apply(&self, config: &Config) -> Config {
        let Some(provided) = &self.provided else {
            return config.clone();
        };
        provided.source.configure(config, &provided.in_use().value)
    }

    /// Returns how long the credentials are valid. `None` if they do not expire.
    pub(crate) fn valid_for(&self) -> Option<Duration> {
        let provided = self.provided.as_ref()?;
        // Hedged dials share a login, so a connection may have either answer.
        let answers = [&provided.first, provided.in_use()];
        answers.into_iter().filter_map(Answer::remaining).min()
    }

    /// Records that an open connection has logged in with the credentials of [`apply`](Self::apply).
    pub(crate) fn record_acceptance(&self) {
        if let Some(provided) = &self.provided {
            provided.source.provider.record_acceptance(provided.in_use());
        }
    }

    /// Calls `log_in` with `config` and the credentials. After a rejection, calls it again with other
    /// credentials, if there are any.
    pub(crate) fn attempt<'a, T, F>(
        &'a self,
        config: &'a Config,
        log_in: impl Fn(Config) -> F + Send + Sync + 'a,
    ) -> BoxFuture<'a, Result<T, Fault>>
    where
        T: Send + 'a,
        F: Future<Output = Result<T, Fault>> + Send + 'a,
    {
        let Some(provided) = &self.provided else {
            return Box::pin(
                log_in(config.clone()).map_err(|fault| match (fault, self.rejection_hint) {
                    (Fault::Auth { code: "WRONGPASS" }, Some(code)) => Fault::Auth { code },
                    (other, _) => other,
                }),
            );
        };
        Box::pin(async move {
            let Provided { source, first, .. } = &**provided;
            let offer = |answer: Answer<Credentials>| {
                let outcome = log_in(source.configure(config, &answer.value));
                async move { provided.record(answer, outcome.await) }
            };
            let mut outcome = offer(first.clone()).await;
            let mut latest = first.clone();
            if is_rejection(&outcome) && provided.may_be_outdated {
                Stage::Credentials.enter();
                latest = source.read().await?;
                if latest.value.differs_from(&first.value) {
                    outcome = offer(latest.clone()).await;
                }
            }
            let is_untried = |accepted: &Answer<Credentials>| {
                accepted.value.differs_from(&first.value) && accepted.value.differs_from(&latest.value)
            };
            if is_rejection(&outcome)
                && let Some(accepted) = source.provider.last_accepted().filter(is_untried)
            {
                outcome = offer(accepted).await;
                if outcome.is_ok() {
                    source.provider.warn_of_fallback();
                }
            }
            match (outcome, latest.failure) {
                // Unlike a rejection, a failed read ends no wait, because the source may soon give the right
                // password.
                (Err(fault @ Fault::Auth { .. }), Some(failure)) => {
                    let rejection = format!("; with the last good ones: {fault}");
                    let reason = (source.describe)(failure).followed_by(&rejection, &[]);
                    Err(Fault::disconnected(reason))
                }
                (outcome, _) => outcome,
            }
        })
    }
}

impl Provided {
    fn in_use(&self) -> &Answer<Credentials> {
        self.replacement.get().unwrap_or(&self.first)
    }

    /// Tells the provider whether the server has accepted `answer`, and passes the outcome on.
    fn record<T>(&self, answer: Answer<Credentials>, outcome: Result<T, Fault>) -> Result<T, Fault> {
        if outcome.is_ok() {
            self.source.provider.record_acceptance(&answer);
            if answer.value.differs_from(&self.first.value) {
                self.replacement.get_or_init(|| answer);
            }
        } else if is_rejection(&outcome) {
            self.source.provider.record_rejection(&answer.value);
        }
        outcome
    }
}

fn is_rejection<T>(outcome: &Result<T, Fault>) -> bool {
    matches!(outcome, Err(Fault::Auth { .. }))
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::sync::{Arc, Mutex};

    use tokio::time::sleep;

    use super::*;
    use crate::redis::wire::config::Location;

    const MINUTE: Duration = Duration::from_secs(60);

    /// A provider whose answer the test sets.
    struct Vault {
        answer: Arc<Mutex<Result<Credentials, &'static str>>>,
        provider: CredentialsProvider,
    }

    impl Vault {
        fn new() -> Vault {
            let answer = Arc::new(Mutex::new(Err("sealed")));
            let shared = answer.clone();
            let provider = CredentialsProvider::from_fn(move || ready(shared.lock().unwrap().clone()));
            Vault { answer, provider }
        }

        /// Logs in at a server with the password `right`. Returns the passwords sent, and the lifetime.
        async fn log_in(
            &self,
            answer: Result<Credentials, &'static str>,
            right: &str,
        ) -> (String, Result<Option<Duration>, &'static str>) {
            *self.answer.lock().unwrap() = answer;
            let source = Source {
                provider: self.provider.clone(),
                username: None,
                connect_timeout: MINUTE,
                describe: Reason::from,
            };
            let login = source.login().await.unwrap();
            let config = Config::new(Location::tcp(("127.0.0.1".into(), 6379)));
            let sent = Mutex::new(Vec::new());
            let server = |config: Config| {
                let password = config.password.unwrap();
                let is_right = password == right;
                sent.lock().unwrap().push(password);
                ready(is_right.then_some(()).ok_or(Fault::Auth { code: "WRONGPASS" }))
            };
            let outcome = login.attempt(&config, server).await;
            let outcome = outcome.map(|()| login.valid_for()).map_err(|fault| fault.kind());
            (sent.into_inner().unwrap().join(" "), outcome)
        }
    }

    fn password(text: &str) -> Result<Credentials, &'static str> {
        Ok(Credentials::password(text))
    }

    #[tokio::test(start_paused = true)]
    async fn a_rejection_is_followed_by_one_try_of_the_last_accepted_password() {
        let (log, _guard) = common::log::Log::start();
        let vault = Vault::new();
        for (answer, right, sent, outcome) in [
            (password("x"), "a", "x", Err("auth")),
            (password("a"), "a", "a", Ok(None)),
            (password("x"), "a", "x a", Ok(None)),
            // A failed read uses the last answer, which may be a rotation that the servers will soon accept.
            (Err("sealed"), "a", "x a", Ok(None)),
            (Err("sealed"), "b", "x a", Err("not_connected")),
            (password("x"), "b", "x a", Err("auth")),
            (password("a"), "b", "a", Err("auth")),
            (password("b"), "b", "b", Ok(None)),
            (password("x"), "b", "x b", Ok(None)),
        ] {
            assert_eq!(vault.log_in(answer, right).await, (sent.to_owned(), outcome));
        }
        assert_eq!(log.lines("WARN", "using the last accepted credentials"), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_accepted_password_keeps_its_own_lifetime() {
        let vault = Vault::new();
        let token = Credentials::password("a").valid_for(2 * MINUTE);
        assert_eq!(vault.log_in(Ok(token), "a").await.1, Ok(Some(2 * MINUTE)));
        sleep(MINUTE).await;
        assert_eq!(vault.log_in(password("x"), "a").await.1, Ok(Some(MINUTE)));
        sleep(MINUTE).await;
        assert_eq!(vault.log_in(password("x"), "a").await, ("x".into(), Err("auth")));
    }
}
