//! name: oki
//! version: 3
//! match: family oki
//! about: C, MC, B, ES. Every own model has the same sysObjectID.
//! printers: E.2001.1.1.1.1
//! model: E.2001.1.1.1.1.11.1.10.25.0
//! serial: E.2001.1.1.1.1.11.1.10.45.0
//! asset: E.2001.1.1.1.1.11.1.10.40.2.0
//! total: E.2001.1.1.1.1.100.1.1.1.3.1
//! mono: E.2001.1.1.1.1.11.1.10.130.0
//! color: E.2001.1.1.1.1.11.1.10.140.0
//! large_mono: E.2001.1.1.1.1.11.1.10.170.1.4.1
//! large_color: E.2001.1.1.1.1.11.1.10.170.1.2.1
