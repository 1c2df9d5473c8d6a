//! Credentials as other authorities issue them, and as stores of secrets deliver them.

use crate::cli::mount_scripts::run_script;

/// Functions that make a root, authorities and certificates with openssl, and that start and ask a mon.
const FUNCTIONS: &str = include_str!("authorities/functions.sh");

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r72_no_authority_above_the_direct_issuer_is_trusted_whatever_part_of_the_chain_is_missing() {
    run_script(&format!(
        "{FUNCTIONS}\n{}",
        include_str!(
            "authorities/r72_no_authority_above_the_direct_issuer_is_trusted_whatever_part_of_the_chain_is_missing.sh"
        )
    ));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r72_a_secret_of_cert_manager_is_renewed_without_a_warning_and_cuts_nobody_off() {
    run_script(&format!(
        "{FUNCTIONS}\n{}",
        include_str!("authorities/r72_a_secret_of_cert_manager_is_renewed_without_a_warning_and_cuts_nobody_off.sh")
    ));
}

#[test]
fn a_strict_verifier_accepts_the_certificates_of_pando() {
    run_script(
        "pando secure init --dir made mon.1 ci
        openssl verify -x509_strict -CAfile made/authority.crt made/mon.1.pem made/ci.pem",
    );
}
