//! name: acme
//! version: 1
//! match: object-id E.99999.1
//! about: The made-up example of "Add a printer model" in docs/development.md.
//! mono: E.99999.2.1.0

const USAGE = "/usage.html";

let cells = html(http_get(USAGE).body).select("#color");
if !cells.is_empty() { meter("color", count(cells[0].text), USAGE + "#color"); }
