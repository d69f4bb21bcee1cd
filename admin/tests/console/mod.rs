//! Tests of the console and the command line that need no running server.

mod access;
mod cli;
mod router;
mod why;
