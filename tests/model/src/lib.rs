//! Model check of founding, admission, replacement and healing.
//!
//! Three listed machines and an unlisted one start from one template. The checker tries every accident in every state within its bounds,
//! and the nodes react with the functions of `quire_coordinator::raft` that real nodes call.
//!
//! - `log`: the committed histories, as a tree.
//! - `site`: one state of the machines, and who can talk to whom.
//! - `steps`: what members do. `newcomer` has what nodes without usable data do.
//! - `restore`: what nodes do when most voters have withdrawn.
//! - `accidents`: what happens to the machines, and the operators' commands.
//! - `checker`: the search, and the promises. `reasons` checks why nodes say that they wait.
//!
//! Raft itself is assumed: a commit or a change of voters is one step. So is a round of greetings, whose races have a seeded
//! test in the coordinator. A reverted machine boots; it does not get its memory back.
//!
//! The search is written here because its states refer to shared histories by number.

#![cfg(test)]

mod accidents;
mod checker;
mod log;
mod newcomer;
mod reasons;
mod restore;
mod site;
mod steps;
mod tests;
