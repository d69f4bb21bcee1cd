//! The commands `user`, `sso`, `api-token` and `audit`.

use std::io;

use anyhow::bail;
use axum::http::Uri;
use clap::{Args, Subcommand};
use quire_admin::clock;
use quire_admin::delivery::invitation::send_user_link;
use quire_admin::delivery::totp_notice::{TotpNotice, turn_off_totp};
use quire_admin::list::columns::{AUDIT, TOKENS, USERS};
use quire_admin::list::writer::{ListingFormat, ListingWriter, print_line};
use quire_admin::model::ActionError;
use quire_admin::sso::CALLBACK_PATH;
use quire_admin::sso::settings::{SsoSettings, remove_provider, set_provider, sso_status};
use quire_admin::store::AdminStore;
use quire_admin::store::accounts::tokens::{DEFAULT_TTL, NewApiToken, parse_ttl};
use quire_admin::store::accounts::users::UserLine;
use quire_admin::store::accounts::{AccountRights, AdminRole};

use crate::cli::sites::with_hint;
use crate::cli::{StoreLocation, buffered_stdout, delivery, print};

#[derive(Args, Debug)]
pub(super) struct RightsOptions {
    /// The role
    #[arg(long, value_enum, ignore_case = true)]
    role: AdminRole,
    /// Only for this customer; may be repeated [default: all customers]
    #[arg(long, value_name = "NAME")]
    customer: Vec<String>,
}

impl RightsOptions {
    fn rights(&self) -> AccountRights {
        AccountRights {
            role: self.role,
            customers: Some(self.customer.clone()).filter(|names| !names.is_empty()),
        }
    }
}

#[derive(Debug, Subcommand)]
pub(super) enum UserCommand {
    /// Add a user; without --password, print an invitation link
    Add {
        /// The login name
        email: String,
        #[command(flatten)]
        rights: RightsOptions,
        /// A file that holds the password, or @- for standard input
        #[arg(long, value_name = "@FILE")]
        password: Option<String>,
    },
    /// List users
    List {
        /// Output format
        #[arg(long, value_enum, default_value_t)]
        format: ListingFormat,
    },
    /// Change a user's role or customers; omitted options keep their values
    Change {
        /// The login name
        email: String,
        /// The new role
        #[arg(long, value_enum, ignore_case = true, required_unless_present_any = ["customer", "all_customers"])]
        role: Option<AdminRole>,
        /// Only for this customer; may be repeated
        #[arg(long, value_name = "NAME")]
        customer: Vec<String>,
        /// For all customers, including later ones
        #[arg(long, conflicts_with = "customer")]
        all_customers: bool,
    },
    /// Print a one-time link with which a user sets a new password
    Reset {
        /// The login name
        email: String,
        /// Also turn off the user's TOTP, for a lost phone
        #[arg(long)]
        remove_totp: bool,
    },
    /// Keep a user from logging in, and end the user's sessions and links
    Disable {
        /// The login name
        email: String,
    },
    /// Let a disabled user log in again
    Enable {
        /// The login name
        email: String,
    },
    /// End all sessions of a user
    Logout {
        /// The login name
        email: String,
    },
    /// Remove a user, whose sessions end at once
    Remove {
        /// The login name
        email: String,
        /// Remove the user even if it is the last admin of all customers
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum SsoCommand {
    /// Set the OpenID Connect provider
    Set(Box<SsoSettings>),
    /// Print the settings as JSON, without the client secret
    Show,
    /// Turn single sign-on off, and log its users out
    Remove,
}

#[derive(Debug, Subcommand)]
pub(super) enum AdminTokenCommand {
    /// Print a new token, which is shown only now
    Create {
        #[command(flatten)]
        rights: RightsOptions,
        /// A name that says what the token is for [default: its role]
        #[arg(long, value_name = "TEXT")]
        name: Option<String>,
        /// How long it is valid: 90d, 12h, or never
        #[arg(long, value_name = "TIME", default_value = DEFAULT_TTL, value_parser = check_ttl)]
        ttl: String,
    },
    /// List tokens, without their secrets
    List {
        /// Output format
        #[arg(long, value_enum, default_value_t)]
        format: ListingFormat,
    },
    /// Make a token independent of the user who owns it, which ends a suspension
    TakeOver {
        /// The token's id, from `api-token list`
        id: String,
    },
    /// Revoke a token, and every login with it
    Revoke {
        /// The token's id, from `api-token list`
        id: String,
    },
}

#[derive(Args, Debug)]
pub(super) struct AuditOptions {
    /// Only entries that contain this text
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: ListingFormat,
}

fn check_ttl(text: &str) -> Result<String, ActionError> {
    parse_ttl(text).map(|_| text.to_owned())
}

/// Parses one value of `--trusted-proxy`.
pub(super) fn parse_proxy(text: &str) -> Result<ipnet::IpNet, &'static str> {
    let address = text.trim().parse::<std::net::IpAddr>().map(Into::into);
    address
        .or_else(|_| text.trim().parse())
        .map_err(|_| "write an address or a network, such as 127.0.0.1 or 10.1.0.0/24")
}

/// Parses `--console-url`. The console cannot be served below a path.
pub(super) fn parse_console_url(text: &str) -> Result<String, &'static str> {
    let url = text.trim().trim_end_matches('/');
    let is_origin = |uri: Uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.authority().is_some_and(|host| url.ends_with(&format!("//{host}")) && !url.contains('@'))
    };

    match url.parse().is_ok_and(is_origin) {
        true => Ok(url.to_owned()),
        false => Err("expected a scheme and a host without a path, such as https://quire.example.com"),
    }
}

pub(super) async fn run_user(location: StoreLocation<'_>, command: &UserCommand) -> anyhow::Result<()> {
    let hint = with_hint("user list");

    match command {
        UserCommand::Add { email, rights, password } => {
            add_user(location, email, rights, password.as_deref()).await?
        }
        UserCommand::List { format } => print(*format, USERS, &location.open().await?.users().await?)?,
        UserCommand::Change { email, role, customer, all_customers } => {
            let store = location.open().await?;
            let user = store.user(email).await.map_err(&hint)?;

            // `None` grants all customers.
            let customers = if !customer.is_empty() {
                Some(customer.clone())
            } else if *all_customers || user.granted.all_customers {
                None
            } else {
                Some(user.granted.customers)
            };
            let rights = AccountRights { role: role.unwrap_or(user.role), customers };

            let user = store.set_user_rights(email, &rights).await.map_err(hint)?;
            print_line(io::stderr(), &format!("{} is {} for {}", user.email, user.role, user.granted));
        }
        UserCommand::Reset { email, remove_totp } => {
            let store = location.open().await?;
            let user = store.user(email).await.map_err(hint)?;

            if *remove_totp {
                remove_user_totp(&store, &user).await?;
            }
            print_link(&store, &user).await?;
        }
        UserCommand::Disable { email } | UserCommand::Enable { email } => {
            let disabled = matches!(command, UserCommand::Disable { .. });
            let user = location
                .open()
                .await?
                .set_user_disabled(email, disabled, clock::now())
                .await
                .map_err(hint)?;
            print_line(io::stderr(), &format!("{} is {}", user.email, user.state));
        }
        UserCommand::Logout { email } => {
            let store = location.open().await?;
            let user = store.user(email).await.map_err(hint)?;
            store.end_sessions(&user, None, "session.revoke").await?;
            print_line(io::stderr(), &format!("ended the sessions of {email}"));
        }
        UserCommand::Remove { email, force } => {
            match location.open().await?.remove_user(email, *force).await {
                Err(ActionError::Conflict(why)) => bail!("{why}, or add --force"),
                removed => removed.map_err(hint)?,
            }
            print_line(io::stderr(), &format!("removed {email}"));
        }
    }

    Ok(())
}

async fn add_user(
    location: StoreLocation<'_>,
    email: &str,
    rights: &RightsOptions,
    password: Option<&str>,
) -> anyhow::Result<()> {
    let password = delivery::read_secret_option("password", password)?;
    let password = password.as_deref();

    let store = location.initialize().await?;
    let user = store
        .add_user(email, &rights.rights(), password, clock::now())
        .await
        .map_err(with_hint("user list"))?;

    print_line(io::stderr(), &format!("added {} as {} for {}", user.email, user.role, user.granted));
    if password.is_none() {
        print_link(&store, &user).await?;
    }
    Ok(())
}

async fn remove_user_totp(store: &AdminStore, user: &UserLine) -> anyhow::Result<()> {
    let message = match turn_off_totp(store, user).await? {
        TotpNotice::NotNeeded => "two-step login was off already".to_owned(),
        TotpNotice::Mailed => "two-step login is off, and the user was told by mail".to_owned(),
        TotpNotice::NotMailed(why) => {
            format!("two-step login is off, but the mail to the user failed: {why}")
        }
    };
    print_line(io::stderr(), &message);
    Ok(())
}

/// Creates a one-time link with which `user` sets a password, mails it if possible, and prints it.
async fn print_link(store: &AdminStore, user: &UserLine) -> anyhow::Result<()> {
    let link = send_user_link(store, user, &store.console_url().await?).await?;

    let until = quire_web::exact(&link.expires_at);
    print_line(
        io::stderr(),
        &format!("with this link, {} sets a password, once and until {until}", user.email),
    );
    if let Some(why) = &link.mail_error {
        print_line(io::stderr(), &format!("the link was not mailed: {why}"));
    } else if link.mailed {
        print_line(io::stderr(), "the link was also mailed to the user");
    }

    print_line(io::stdout(), &link.link);
    Ok(())
}

pub(super) async fn run_sso(store: &AdminStore, command: &SsoCommand) -> anyhow::Result<()> {
    match command {
        SsoCommand::Set(settings) => {
            let client_secret =
                delivery::read_secret_option("client-secret", settings.client_secret.as_deref())?;
            set_provider(store, &SsoSettings { client_secret, ..SsoSettings::clone(settings) }).await?;

            let url = store.console_url().await?;
            print_line(
                io::stderr(),
                &format!("single sign-on is on; its redirect URI is {url}{CALLBACK_PATH}"),
            );
        }
        SsoCommand::Show => print_line(io::stdout(), &serde_json::to_string(&sso_status(store).await?)?),
        SsoCommand::Remove => {
            remove_provider(store).await?;
            print_line(io::stderr(), "single sign-on is off");
        }
    }
    Ok(())
}

pub(super) async fn run_token(store: &AdminStore, command: &AdminTokenCommand) -> anyhow::Result<()> {
    let hint = with_hint("api-token list");
    let now = clock::now();

    match command {
        AdminTokenCommand::Create { rights, name, ttl } => {
            let new = NewApiToken { name: name.clone(), rights: rights.rights(), ttl: parse_ttl(ttl)? };
            let (token, secret) = store.create_api_token(&new, now).await.map_err(hint)?;

            print_line(io::stdout(), &secret);
            if let Some(at) = token.expires_at
                && io::IsTerminal::is_terminal(&io::stderr())
            {
                print_line(io::stderr(), &format!("valid until {}", quire_web::exact(&at)));
            }
        }
        AdminTokenCommand::List { format } => print(*format, TOKENS, &store.api_tokens(now).await?)?,
        AdminTokenCommand::TakeOver { id } => {
            store.take_over_api_token(id, now).await.map_err(hint)?;
            print_line(io::stderr(), &format!("{id} no longer depends on a user"));
        }
        AdminTokenCommand::Revoke { id } => {
            store.revoke_api_token(id, now).await.map_err(hint)?;
            print_line(io::stderr(), &format!("revoked {id}"));
        }
    }

    Ok(())
}

pub(super) async fn list_audit(store: &AdminStore, options: &AuditOptions) -> anyhow::Result<()> {
    let mut writer = ListingWriter::new(options.format, AUDIT, buffered_stdout())?;
    store.each_audit_line(options.search.as_deref().unwrap_or_default(), |line| writer.line(line)).await?;
    writer.finish()
}
