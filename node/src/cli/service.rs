//! `quire service`: the hidden commands that the Windows service, its installer and its Start menu entry run.
//!
//! None of them has a terminal, so their errors go to the log files and the event log, or to a message box.

use std::ffi::OsStr;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail};
use clap::{Args, Subcommand};
use quire_cluster::{DEFAULT_PORT, default_name, holds_node};
use quire_coordinator::store::upstream_state::UpstreamState;
use quire_platform::{ServiceManager, ServicePorts};

use super::args::{NodeArgs, UsageError};
use super::enroll::{self, EnrollArgs};
use super::remote::NodeClient;
use super::secret::{SecretParser, SecretText};
use super::{NODE_LOG_FILTER, login, runtime, setup};
use crate::config::ConfigFile;
use crate::console::{ClusterChoice, JoinLine, SetupRequest};
use crate::telemetry::{self, LogFormat};

/// The service's `--config` file as the installer creates it.
const CONFIG_TEMPLATE: &str = "\
# Options of the Quire service. Restart the service after a change.\r
# After a change of `listen` or `console`, also run `quire service configure`, which updates the firewall rules.\r
\r
login = true\r
\r
# name = \"quire1\"\r
# zone = \"default\"\r
# listen = \"0.0.0.0:7440\"\r
# advertise = \"192.0.2.11:7440\"\r
# console = \"127.0.0.1:7480\"\r
";

/// `quire service`.
#[derive(Debug, Subcommand)]
pub(crate) enum ServiceCommand {
    /// Run the node; only the service control manager can start this
    Run,
    /// Create the service's directories, register the updater, and add the firewall rules
    Configure,
    /// Remove the firewall rules, and the updater's service and keys
    Unconfigure,
    /// Create or join a cluster, and enrol it, as far as that is not done yet
    SetUp(Box<InstallerProperties>),
    /// Open the console, or the set-up page, in a browser
    Open {
        /// Only write the page that leads there to this file
        #[arg(hide = true)]
        page: Option<PathBuf>,
    },
}

/// The installer's properties. It passes all of them, so an empty one counts as absent.
#[derive(Debug, Default, Args)]
pub(crate) struct InstallerProperties {
    /// CLUSTER: the name of a new cluster
    #[arg(long)]
    cluster: Option<String>,
    /// JOIN: a member of the cluster to join
    #[arg(long)]
    join: Option<String>,
    /// TOKEN: the join token, or @FILE
    #[arg(long)]
    token: Option<String>,
    /// NODENAME: the node's name
    #[arg(long)]
    name: Option<String>,
    /// ZONE: where the node stands
    #[arg(long)]
    zone: Option<String>,
    /// NODEADDRESS: where other nodes reach it
    #[arg(long)]
    advertise: Option<String>,
    /// ENROLL: the Web Admin's connection string, or @FILE
    #[arg(long)]
    enroll: Option<String>,
    /// PROXY: an HTTP proxy for the Web Admin, or @FILE
    #[arg(long)]
    proxy: Option<String>,
}

/// The trimmed value of an installer property, or `None` if it is empty.
fn given(property: &Option<String>) -> Option<String> {
    property.as_deref().map(str::trim).filter(|text| !text.is_empty()).map(str::to_owned)
}

fn given_secret(name: &str, property: &Option<String>) -> anyhow::Result<Option<SecretText>> {
    let secret = given(property).map(|text| SecretParser::ONE_LINE.read(OsStr::new(&text)));
    secret.transpose().map_err(|why| anyhow!("{name}: {why}"))
}

impl InstallerProperties {
    fn setup_request(&self) -> anyhow::Result<SetupRequest> {
        let cluster = match (given(&self.cluster), given(&self.join), given_secret("TOKEN", &self.token)?) {
            (name, None, None) => ClusterChoice::New(name.unwrap_or_else(default_name)),
            (None, Some(member), Some(token)) => {
                ClusterChoice::Existing(JoinLine { member, token: token.into_inner() })
            }
            (Some(_), Some(_), _) => {
                bail!("CLUSTER creates a cluster, and JOIN joins one: give only one of them")
            }
            (_, Some(_), None) => bail!("JOIN needs TOKEN, which `quire token create` prints on a member"),
            (_, None, Some(_)) => bail!("TOKEN needs JOIN, the address and port of a member"),
        };

        Ok(SetupRequest {
            cluster,
            name: given(&self.name),
            zone: given(&self.zone),
            advertise: given(&self.advertise),
            witness: false,
            vote: None,
        })
    }
}

pub(super) fn run(command: ServiceCommand, log_format: LogFormat) -> anyhow::Result<()> {
    let unsupported = || UsageError("`quire service` is for Windows; systemd runs `quire node`".to_owned());
    let service = quire_platform::process::service_manager().ok_or_else(unsupported)?;
    let paths = service.paths().context("find the service's directory")?;

    let start_log = || telemetry::init_for_service(log_format, NODE_LOG_FILTER, service);
    let log_error = |error: &anyhow::Error| tracing::error!("{error:#}");

    match command {
        ServiceCommand::Run => {
            start_log();
            let node = move || {
                let result = super::node::run(&paths.data, NodeArgs::for_service(paths.config.clone()));
                result.inspect(|()| tracing::info!("stopped")).inspect_err(log_error).is_ok()
            };
            service
                .run(Box::new(node))
                .context("connect to the service control manager; in a terminal, use `quire node`")
        }
        ServiceCommand::Configure => {
            let created = service.create_directories().context("create the service's directories");
            created.inspect_err(|error| service.log_failure(&format!("{error:#}")))?;
            start_log();
            configure(service, &paths.config).inspect_err(log_error)
        }
        ServiceCommand::Unconfigure => {
            service.unconfigure().context("remove the firewall rules and the updater's service")
        }
        ServiceCommand::SetUp(properties) => {
            start_log();
            let result = runtime()?.block_on(set_up(&paths.data, &properties));
            result.context("the installer could not set this node up").inspect_err(log_error)
        }
        ServiceCommand::Open { page } => {
            let show = |error: anyhow::Error| {
                service.show_error(&format!("The console cannot be opened: {error:#}"))
            };
            let write = |page: &Path| write_redirect(&paths.data, page).unwrap_or_else(show);
            match page {
                Some(page) => write(&page),
                None => service
                    .open_secret_page("service open", &write)
                    .unwrap_or_else(|error| show(error.into())),
            }
            Ok(())
        }
    }
}

/// Fills an existing file with a page that redirects to the console. The link is a secret, and on a browser's command
/// line it would show in the process list.
fn write_redirect(data_dir: &Path, page: &Path) -> anyhow::Result<()> {
    let link = runtime()?.block_on(login::console_link(data_dir))?;
    let link = link.replace('&', "&amp;").replace('"', "&quot;");
    let text = format!(
        "<!doctype html><title>Quire</title><meta http-equiv=\"refresh\" content=\"0;url={link}\">\
         <a href=\"{link}\">Open the Quire console</a>"
    );

    let mut file = std::fs::OpenOptions::new()
        .write(true)
        .open(page)
        .with_context(|| format!("open {}", page.display()))?;
    Ok(file.write_all(text.as_bytes())?)
}

fn configure(service: &dyn ServiceManager, config: &Path) -> anyhow::Result<()> {
    if !config.exists() {
        std::fs::write(config, CONFIG_TEMPLATE).with_context(|| format!("write {}", config.display()))?;
    }
    service.configure(public_ports(&ConfigFile::read(config)?)).context("configure the service")
}

fn public_ports(config: &ConfigFile) -> ServicePorts {
    ServicePorts {
        cluster: config.listen.map_or(DEFAULT_PORT, |listen| listen.port()),
        console: config.console.filter(|console| !console.ip().is_loopback()).map(|console| console.port()),
    }
}

async fn set_up(data_dir: &Path, properties: &InstallerProperties) -> anyhow::Result<()> {
    let was_member = holds_node(data_dir);
    if !was_member {
        setup::set_up(data_dir, &properties.setup_request()?).await?;
    }

    let Some(connect) = given(&properties.enroll) else { return Ok(()) };
    let status = match setup::await_quorum(data_dir).await {
        // An upgrade must not fail because other members are down.
        Err(error) if was_member => {
            tracing::warn!(
                "ENROLL is ignored: {error:#}. To connect to the Web Admin later, run `quire enroll`"
            );
            return Ok(());
        }
        status => status?,
    };
    if UpstreamState::parse(&status.upstream.state) != Some(UpstreamState::Disabled) {
        return Ok(());
    }

    let args = EnrollArgs::connecting(connect, given_secret("PROXY", &properties.proxy)?);
    enroll::enroll(&NodeClient::new(data_dir)?, args).await.context("ENROLL")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(cluster: &str, join: &str, token: &str) -> anyhow::Result<SetupRequest> {
        let properties = InstallerProperties {
            cluster: Some(cluster.to_owned()),
            join: Some(join.to_owned()),
            token: Some(token.to_owned()),
            zone: Some(String::new()),
            ..InstallerProperties::default()
        };
        properties.setup_request()
    }

    #[test]
    fn empty_installer_properties_count_as_absent() {
        let new = request(" Acme ", "", "").unwrap();
        assert!(matches!(new.cluster, ClusterChoice::New(name) if name == "Acme") && new.zone.is_none());
        assert!(
            matches!(request("", "", "").unwrap().cluster, ClusterChoice::New(name) if name == default_name())
        );
    }

    #[test]
    fn join_token_is_read_from_a_utf16_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let utf16: Vec<u8> = "\u{feff}quire1.abc\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(&file, utf16).unwrap();

        let joined = request("", "n1:7440", &format!("@{}", file.path().display())).unwrap();
        assert!(matches!(joined.cluster, ClusterChoice::Existing(line) if *line.token == "quire1.abc"));
    }

    #[test]
    fn conflicting_installer_properties_give_an_error_that_hides_the_join_token() {
        for (cluster, join, token, named) in [
            ("a", "n1:7440", "secret", "only one"),
            ("", "n1:7440", "", "needs TOKEN"),
            ("", "", "secret", "needs JOIN"),
        ] {
            let error = request(cluster, join, token).err().unwrap().to_string();
            assert!(error.contains(named) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn every_option_of_the_config_template_parses() {
        let options = CONFIG_TEMPLATE
            .lines()
            .filter(|line| line.contains(" = "))
            .map(|line| line.trim_start_matches("# "));
        let file: ConfigFile = toml::from_str(&options.collect::<Vec<_>>().join("\n")).unwrap();
        assert_eq!(file.listen.unwrap().port(), DEFAULT_PORT);
    }

    #[test]
    fn only_a_non_loopback_console_gets_a_firewall_rule() {
        let port = |config: &str| public_ports(&toml::from_str(config).unwrap()).console;
        assert_eq!(["", "console = '[::1]:81'", "console = '0.0.0.0:81'"].map(port), [None, None, Some(81)]);
    }
}
