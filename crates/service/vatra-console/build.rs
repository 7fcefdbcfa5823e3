//! Rebuilds the crate when a file is added to the console, which the compiler would not notice.

fn main() {
    println!("cargo::rerun-if-changed=console");
}
