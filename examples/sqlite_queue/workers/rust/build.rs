//! Generates the stub. protox compiles the `.proto` file, so the build needs no protoc.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=../../jobs.proto");
    let descriptors = protox::compile(["jobs.proto"], ["../.."])?;
    let builder = tonic_prost_build::configure().build_server(false).build_transport(false);
    Ok(builder.compile_fds(descriptors)?)
}
