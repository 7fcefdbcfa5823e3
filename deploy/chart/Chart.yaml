apiVersion: v2
name: vatra
description: One site of a Vatra federation, with one or three nodes
home: https://github.com/vatra-mesh/vatra
version: 0.5.0
# The version in Cargo.toml, and the default tag of the image.
appVersion: "0.5.0"
# The StatefulSet numbers its pods from 1, which is stable since this version.
kubeVersion: ">=1.31.0-0"
