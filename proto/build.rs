//! Build script that compiles the schema with `protox`, a protobuf compiler in Rust, so `protoc` is not
//! needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=schema");
    let files = protox::compile(
        ["reading.proto", "store.proto", "cluster.proto", "upstream.proto", "report.proto", "support.proto"],
        ["schema"],
    )?;

    let mut builder = tonic_prost_build::configure().bytes(".");
    // Two packages use this message, and the paths that prost generates between packages do not fit this crate's
    // modules.
    builder = builder.extern_path(".quire.store.v1.CodedMessage", "crate::message::CodedMessage");

    // The Web Admin's HTTP API serves the site report as it is.
    let report = files.file.iter().filter(|file| file.name() == "report.proto");
    for message in report.flat_map(|file| &file.message_type) {
        let path = format!(".quire.upstream.v1.{}", message.name());
        builder = builder.message_attribute(path, "#[derive(serde::Serialize, utoipa::ToSchema)]");
    }

    // It also stores and serves the result of a learn job.
    let derives = "#[derive(serde::Serialize, serde::Deserialize, utoipa::ToSchema)]";
    builder = builder.message_attribute(".quire.upstream.v1.LearnResult", derives);
    builder = builder.field_attribute(".quire.upstream.v1.LearnResult.proof", "#[serde(default)]");
    for field in ["present_mono", "present_color"] {
        let path = format!(".quire.upstream.v1.LearnResult.{field}");
        builder = builder.field_attribute(path, r#"#[serde(skip_serializing_if = "Option::is_none")]"#);
    }

    // And the outputs of support jobs.
    let support = files.file.iter().filter(|file| file.name() == "support.proto");
    for message in support.flat_map(|file| &file.message_type) {
        let path = format!(".quire.upstream.v1.{}", message.name());
        builder = builder.message_attribute(path, format!("{derives} #[serde(default)]"));
    }
    for field in ["JobOutput.tried", "JobOutput.recording", "JobOutput.diagnosis", "AddressFinding.accepted"]
    {
        let path = format!(".quire.upstream.v1.{field}");
        builder = builder.field_attribute(path, r#"#[serde(skip_serializing_if = "Option::is_none")]"#);
    }

    let grpc = std::env::var_os("CARGO_FEATURE_GRPC").is_some();
    builder = builder.build_client(grpc).build_server(grpc);
    builder.compile_fds(files)?;
    Ok(())
}
