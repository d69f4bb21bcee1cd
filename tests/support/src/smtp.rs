//! An SMTP relay without TLS that records what it receives.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

/// A mail that the relay accepted.
#[derive(Clone, Debug, Default)]
pub struct SmtpMail {
    pub recipients: Vec<String>,
    /// Headers and body as they were sent, with `\n` after each line.
    pub data: String,
}

impl SmtpMail {
    /// The mail with folded headers and the soft line breaks of quoted-printable joined.
    pub fn text(&self) -> String {
        let (head, body) = self.data.split_once("\n\n").unwrap_or((&self.data, ""));
        format!("{}\n\n{}", head.replace("\n ", " "), body.replace("=\n", "").replace("=3D", "="))
    }
}

/// A relay that serves until the test's process ends. It refuses recipients named `unknown` for good, and those named
/// `full` until [`SmtpMock::empty_mailboxes`].
#[derive(Clone)]
pub struct SmtpMock {
    pub port: u16,
    accepted_logins: Vec<String>,
    received: Arc<Mutex<Received>>,
}

#[derive(Default)]
struct Received {
    commands: Vec<String>,
    mails: Vec<SmtpMail>,
    has_room: bool,
    /// Commands with the replies that replace the usual ones.
    replies: Vec<(&'static str, &'static str)>,
}

impl SmtpMock {
    /// Starts a relay that accepts any login, or none.
    pub fn start(address: impl ToSocketAddrs) -> io::Result<SmtpMock> {
        SmtpMock::with_logins(address, Vec::new())
    }

    /// Starts a relay that demands one of these `AUTH` commands.
    pub fn with_logins(address: impl ToSocketAddrs, accepted_logins: Vec<String>) -> io::Result<SmtpMock> {
        let listener = TcpListener::bind(address)?;
        let port = listener.local_addr()?.port();
        let relay = SmtpMock { port, accepted_logins, received: Arc::default() };

        let server = relay.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let server = server.clone();
                std::thread::spawn(move || server.serve(&stream));
            }
        });
        Ok(relay)
    }

    /// The commands of all connections so far.
    pub fn commands(&self) -> Vec<String> {
        self.received().commands.clone()
    }

    /// The accepted mails so far.
    pub fn mails(&self) -> Vec<SmtpMail> {
        self.received().mails.clone()
    }

    /// Accepts the recipients named `full` from now on.
    pub fn empty_mailboxes(&self) {
        self.received().has_room = true;
    }

    /// Answers a command, such as `EHLO`, with these lines from now on.
    pub fn answer(&self, command: &'static str, reply: &'static str) {
        self.received().replies.push((command, reply));
    }

    fn received(&self) -> MutexGuard<'_, Received> {
        self.received.lock()
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        let mut lines = BufReader::new(stream).lines();
        let mut mail = SmtpMail::default();
        let mut is_logged_in = self.accepted_logins.is_empty();

        stream.write_all(b"220 relay\r\n")?;
        while let Some(command) = lines.next().transpose()? {
            is_logged_in |= self.accepted_logins.contains(&command);
            self.received().commands.push(command.clone());

            let verb = command.split(' ').next().unwrap_or_default();
            let replaced = self.received().replies.iter().rfind(|(known, _)| *known == verb).copied();
            if let Some((_, reply)) = replaced {
                stream.write_all(format!("{reply}\r\n").as_bytes())?;
                continue;
            }

            let has_room = self.received().has_room;
            let reply = match verb {
                "EHLO" => "250-relay\r\n250 AUTH PLAIN XOAUTH2",
                "QUIT" => "221 bye",
                _ if !is_logged_in => "535 wrong login",
                "AUTH" => "235 welcome",
                "RCPT" if command.contains("<unknown@") => "550 no such mailbox",
                "RCPT" if command.contains("<full@") && !has_room => "452 mailbox full",
                "RCPT" => {
                    mail.recipients.extend(command.split(['<', '>']).nth(1).map(str::to_owned));
                    "250 ok"
                }
                "DATA" => {
                    stream.write_all(b"354 go on\r\n")?;
                    while let Some(line) = lines.next().transpose()?.filter(|line| line != ".") {
                        mail.data.extend([line.as_str(), "\n"]);
                    }
                    self.received().mails.push(std::mem::take(&mut mail));
                    "250 taken"
                }
                _ => "250 ok",
            };
            stream.write_all(format!("{reply}\r\n").as_bytes())?;
        }

        Ok(())
    }
}
