//! name: riso
//! version: 2
//! match: family riso
//! about: ComColor and other inkjets. Their sysObjectID is that of the system inside; who they are stands in hrDeviceDescr.
//! printers: E.24807.1
//! model: E.24807.1.2.1.1.1.0
//! total: E.24807.1.2.2.3.1.0
//! mono: E.24807.1.2.2.3.4.1.4.2
//! color: E.24807.1.2.2.3.4.1.4.1
//! large_mono: E.24807.1.2.2.3.4.1.3.2
//! large_color: E.24807.1.2.2.3.4.1.3.1
