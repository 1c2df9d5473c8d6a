//! Compiles the protos with protox: no system `protoc` is needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(["csi.proto", "mounter.proto", "registration.proto"], ["proto"])?;
    // Without `Debug`, no log can show a message that has a credential.
    let with_secrets =
        [".csi.v1.NodeStageVolumeRequest", ".csi.v1.NodePublishVolumeRequest", ".pando.csi.v1.StartRequest"];
    Ok(tonic_prost_build::configure().btree_map(".").skip_debug(with_secrets).compile_fds(descriptors)?)
}
