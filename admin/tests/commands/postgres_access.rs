//! The real program against PostgreSQL's TLS modes, privileges and time limits.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use sqlx::migrate::Migrator;
use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, Executor as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio_rustls::TlsAcceptor;

use super::command;
use crate::site::database;

/// Runs a command, and returns whether it succeeded and its standard error. The system's trust store is `own.pem`.
async fn run_on(dir: &Path, url: &str, line: &str) -> (bool, String) {
    let mut command = command(dir, line);
    let output = command.env("QUIRE_DATABASE", url).env("SSL_CERT_FILE", "own.pem").output().await.unwrap();
    (output.status.success(), String::from_utf8(output.stderr).unwrap())
}

/// Answers as a server whose `pg_hba.conf` has only `hostssl` lines, and forwards to the real one.
async fn serve_tls(mut client: TcpStream, acceptor: TlsAcceptor, socket: PathBuf) -> std::io::Result<()> {
    let length = client.read_u32().await?;
    client.read_exact(&mut vec![0; length as usize - 4]).await?;

    // An SSLRequest is 8 bytes long. A longer message is a startup without TLS.
    if length != 8 {
        let fields = b"SFATAL\0C28000\0Mno encryption\0\0";
        client.write_u8(b'E').await?;
        client.write_u32(fields.len() as u32 + 4).await?;
        return client.write_all(fields).await;
    }

    client.write_u8(b'S').await?;
    let mut client = acceptor.accept(client).await?;
    tokio::io::copy_bidirectional(&mut client, &mut UnixStream::connect(socket).await?).await.map(drop)
}

/// Starts a TLS proxy for the test's database. Returns its port and the name of the database.
async fn start_tls_server(
    dir: &Path,
    certificate: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
) -> (u16, String) {
    let provider = Arc::new(quire_proto::tls::provider());
    let certified =
        CertifiedKey::new(vec![certificate], provider.key_provider.load_private_key(key).unwrap());
    let config =
        rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let config = config.with_no_client_auth().with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
    let acceptor = TlsAcceptor::from(Arc::new(config));

    let real: PgConnectOptions = database::url(dir).parse().unwrap();
    let socket = real.get_socket().unwrap().join(".s.PGSQL.5432");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            client.set_nodelay(true).unwrap();
            tokio::spawn(serve_tls(client, acceptor.clone(), socket.clone()));
        }
    });

    (port, real.get_database().unwrap().to_owned())
}

#[apply(test_on_postgres)]
async fn postgres_x509_v1_certificate_is_accepted_unless_the_host_name_is_verified() {
    let dir = tempfile::tempdir().unwrap();
    let openssl = |line: &str| {
        std::process::Command::new("openssl").args(line.split(' ')).current_dir(&dir).output().unwrap()
    };
    for name in ["own", "other"] {
        openssl(&format!("req -x509 -nodes -subj /CN=root -out {name}.pem -keyout {name}.key"));
    }
    openssl("req -new -nodes -subj /CN=localhost -out server.csr -keyout server.key");
    // OpenSSL 3.2 and later make version 1 only when `req` is asked to.
    if !openssl("req -x509v1 -in server.csr -CA own.pem -CAkey own.key -out server.pem").status.success() {
        openssl("x509 -req -in server.csr -CA own.pem -CAkey own.key -CAcreateserial -out server.pem");
    }
    assert!(String::from_utf8_lossy(&openssl("x509 -text -in server.pem").stdout).contains("Version: 1 "));

    let certificate = CertificateDer::from_pem_file(dir.path().join("server.pem")).unwrap();
    let key = PrivateKeyDer::from_pem_file(dir.path().join("server.key")).unwrap();
    let (port, name) = start_tls_server(dir.path(), certificate, key).await;

    for (query, refusal) in [
        ("sslmode=require", None),
        ("sslmode=verify-ca&sslrootcert=own.pem", None),
        ("sslmode=require&sslrootcert=other.pem", Some("UnknownIssuer")),
        ("sslmode=verify-full&sslrootcert=own.pem", Some("subjectAltName")),
        ("sslmode=require&channel_binding=require", Some("sslmode=verify-full")),
    ] {
        let (succeeded, stderr) =
            run_on(dir.path(), &format!("postgres://quire@127.0.0.1:{port}/{name}?{query}"), "site list")
                .await;
        assert!(
            succeeded == refusal.is_none() && stderr.contains(refusal.unwrap_or("")),
            "{query}: {stderr}"
        );
    }
}

#[apply(test_on_postgres)]
async fn first_postgres_host_that_answers_and_matches_target_session_attrs_is_used() {
    let dir = tempfile::tempdir().unwrap();
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let hosts = format!("@{},", silent.local_addr().unwrap());
    let url = database::url(dir.path()).replace('@', &hosts) + "?connect_timeout=2&target_session_attrs=";

    let (succeeded, stderr) = run_on(dir.path(), &format!("{url}read-write"), "site list").await;
    assert!(succeeded, "{stderr}");

    let (succeeded, stderr) = run_on(dir.path(), &format!("{url}standby"), "site list").await;
    assert!(
        !succeeded
            && stderr.contains("no answer within 2 s")
            && stderr.contains("target_session_attrs=standby"),
        "{stderr}"
    );
}

#[apply(test_on_postgres)]
async fn each_sslmode_verifies_what_libpq_does() {
    let dir = tempfile::tempdir().unwrap();
    let authority = |name: &str| {
        let mut params = rcgen::CertificateParams::default();
        let key = rcgen::KeyPair::generate().unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        std::fs::write(dir.path().join(name), params.self_signed(&key).unwrap().pem()).unwrap();
        rcgen::Issuer::new(params, key)
    };
    let own = authority("own.pem");
    authority("other.pem");
    let key = rcgen::KeyPair::generate().unwrap();
    let leaf =
        rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap().signed_by(&key, &own).unwrap();
    let (port, name) = start_tls_server(
        dir.path(),
        leaf.der().clone(),
        PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
    )
    .await;

    for (host, query, refusal) in [
        ("127.0.0.1", "sslmode=require&sslrootcert=other.pem", Some("UnknownIssuer")),
        ("127.0.0.1", "sslmode=prefer&sslrootcert=other.pem", Some("UnknownIssuer")),
        ("127.0.0.1", "sslmode=verify-ca&sslrootcert=other.pem", Some("UnknownIssuer")),
        ("localhost", "sslmode=verify-full&sslrootcert=other.pem", Some("UnknownIssuer")),
        ("127.0.0.1", "sslmode=verify-full&sslrootcert=own.pem", Some("not valid for name")),
        ("127.0.0.1", "sslmode=require&sslrootcert=missing.pem", Some("missing.pem")),
        ("127.0.0.1", "sslmode=verify-ca", Some("needs `sslrootcert=FILE`")),
        ("localhost", "sslmode=require&sslrootcert=system", Some("needs `sslmode=verify-full`")),
        ("127.0.0.1", "sslmode=disable", Some("no encryption")),
        ("127.0.0.1", "sslmode=allow", None),
        ("127.0.0.1", "sslmode=require", None),
        ("127.0.0.1", "sslmode=require&sslrootcert=own.pem", None),
        ("localhost", "sslmode=verify-full&sslrootcert=own.pem&hostaddr=127.0.0.1", None),
        ("localhost", "sslrootcert=system", None),
    ] {
        let url = format!("postgres://quire@{host}:{port}/{name}?{query}");
        let (succeeded, stderr) = run_on(dir.path(), &url, "site list").await;
        assert!(
            succeeded == refusal.is_none() && stderr.contains(refusal.unwrap_or("")),
            "{query}: {stderr}"
        );
    }

    let by_socket = format!("{}?sslmode=require", database::url(dir.path()));
    assert!(run_on(dir.path(), &by_socket, "site list").await.0, "a Unix socket has no TLS");
}

#[apply(test_on_postgres)]
async fn missing_create_privilege_is_reported_with_the_grant_that_fixes_it() {
    let dir = tempfile::tempdir().unwrap();
    let url = database::url(dir.path());
    let mut owner = database::connect(dir.path()).await;
    // Roles belong to the whole server, and the database's name is unique there.
    let role = url.rsplit('/').next().unwrap();
    let create = format!("CREATE ROLE {role} LOGIN; REVOKE CREATE ON SCHEMA public FROM PUBLIC");
    owner.execute(AssertSqlSafe(create)).await.unwrap();
    let url = format!("{url}?user={role}");

    let (succeeded, stderr) = run_on(dir.path(), &url, "site list").await;
    assert!(!succeeded && stderr.contains("GRANT USAGE, CREATE ON SCHEMA public TO"), "{stderr}");

    owner.execute(AssertSqlSafe(format!("GRANT USAGE, CREATE ON SCHEMA public TO {role}"))).await.unwrap();
    let (succeeded, stderr) = run_on(dir.path(), &url, "site list").await;
    assert!(succeeded, "{stderr}");
}

#[apply(test_on_postgres)]
async fn upgrade_warns_with_the_space_needed_if_the_user_cannot_see_the_disk() {
    let migrator =
        Migrator::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../migrations/postgres")).await.unwrap();

    for (membership, is_checked) in [("", false), ("IN ROLE pg_read_all_settings", true)] {
        let dir = tempfile::tempdir().unwrap();
        let url = database::url(dir.path());
        let role = url.rsplit('/').next().unwrap();
        let create = format!(
            "CREATE ROLE {role} LOGIN {membership}; ALTER DATABASE {role} OWNER TO {role}; SET ROLE {role}"
        );
        let mut owner = database::connect(dir.path()).await;
        owner.execute(AssertSqlSafe(create)).await.unwrap();
        migrator.run_to(32, &mut owner).await.unwrap();

        let (succeeded, stderr) =
            run_on(dir.path(), &format!("{url}?user={role}"), "--no-upgrade-backup site list").await;

        let parts = ["WARN", "needs 64 MB", "not checked", "pg_read_all_settings"];
        let has_warning = stderr.lines().any(|line| parts.iter().all(|part| line.contains(part)));
        assert!(succeeded && has_warning != is_checked, "{stderr}");
    }
}

/// Backups and restores connect as migrations do. The test uses a migration, because only that fires a trigger that
/// can inspect the connection.
#[apply(test_on_postgres)]
async fn migrations_are_exempt_from_the_database_timeouts() {
    let dir = tempfile::tempdir().unwrap();
    let limits = "DO $$ DECLARE setting TEXT; BEGIN
            FOR setting IN SELECT name FROM pg_settings WHERE name IN ('statement_timeout', 'transaction_timeout') LOOP
                EXECUTE format('ALTER DATABASE %I SET %I = 600000', current_database(), setting);
            END LOOP;
        END $$;
        CREATE FUNCTION refuse_limits() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
            ASSERT current_setting('statement_timeout') = '0';
            ASSERT coalesce(current_setting('transaction_timeout', true), '0') = '0';
        END $$;
        CREATE EVENT TRIGGER refuse_limits ON ddl_command_start EXECUTE FUNCTION refuse_limits()";
    database::execute(dir.path(), limits).await;

    let (succeeded, stderr) = run_on(dir.path(), &database::url(dir.path()), "site list").await;
    assert!(succeeded, "{stderr}");
}

/// Forwards connections from a free port of `host` to the test's database. `None` if this machine lacks that address.
async fn start_forwarder(dir: &Path, host: &str) -> Option<u16> {
    let real: PgConnectOptions = database::url(dir).parse().unwrap();
    let socket = real.get_socket().unwrap().join(".s.PGSQL.5432");
    let listener = TcpListener::bind((host, 0)).await.ok()?;
    let port = listener.local_addr().unwrap().port();

    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            client.set_nodelay(true).unwrap();
            let mut server = UnixStream::connect(&socket).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });
    Some(port)
}

#[apply(test_on_postgres)]
async fn postgres_url_may_have_an_ipv6_address() {
    let dir = tempfile::tempdir().unwrap();
    let Some(port) = start_forwarder(dir.path(), "::1").await else {
        return quire_test_support::skip(quire_test_support::Need::Ipv6, "there is no address ::1");
    };
    let url = database::url(dir.path());
    let name = url.rsplit('/').next().unwrap();

    for hosts in [format!("[::1]:{port}"), format!("[::1]:1,[::1]:{port}")] {
        let (succeeded, stderr) =
            run_on(dir.path(), &format!("postgres://quire@{hosts}/{name}"), "site list").await;
        assert!(succeeded, "{hosts}: {stderr}");
    }
}

#[apply(test_on_postgres)]
async fn postgres_url_without_a_user_logs_in_as_the_system_user() {
    let dir = tempfile::tempdir().unwrap();
    let user = nix::unistd::User::from_uid(nix::unistd::geteuid()).unwrap().unwrap().name;
    let create = format!(
        "DO $$ BEGIN CREATE ROLE \"{user}\" LOGIN SUPERUSER; EXCEPTION WHEN duplicate_object THEN NULL; END $$"
    );
    database::execute(dir.path(), &create).await;

    let (succeeded, stderr) =
        run_on(dir.path(), &database::url(dir.path()).replace("quire@", ""), "site list").await;
    assert!(succeeded, "{stderr}");
}

#[apply(test_on_postgres)]
async fn hostaddr_is_used_in_place_of_a_default_socket_and_named_in_errors() {
    let dir = tempfile::tempdir().unwrap();
    let port = start_forwarder(dir.path(), "127.0.0.1").await.unwrap();
    let url = database::url(dir.path());
    let url = format!("postgres:///{}?user=quire", url.rsplit('/').next().unwrap());
    let list = async |query: &str, variables: &[(&str, &str)]| {
        let mut command = command(dir.path(), "site list");
        command.env("QUIRE_DATABASE", format!("{url}&{query}")).envs(variables.iter().copied());
        let output = command.output().await.unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };

    let socket = ("PGHOST", "/no/socket");
    let (succeeded, stderr) = list(&format!("hostaddr=127.0.0.1&port={port}"), &[socket]).await;
    assert!(succeeded, "{stderr}");
    let (succeeded, stderr) = list(&format!("port={port}"), &[socket, ("PGHOSTADDR", "127.0.0.1")]).await;
    assert!(succeeded, "{stderr}");

    let (_, stderr) = list("hostaddr=127.0.0.2,127.0.0.3&port=1", &[]).await;
    assert!(stderr.contains("127.0.0.2:1") && stderr.contains("127.0.0.3:1"), "{stderr}");
}
