# One production node, for Docker and Podman. See docs/operations/containers.md.
#
#   chown -R 65532:65532 /var/lib/vatra/kyiv-1
#   VATRA_NODE=kyiv-1 docker compose -f compose.node.yaml up -d
#   docker exec kyiv-1 vatra status --dir node

name: ${VATRA_NODE:?set it to the name of the node, such as kyiv-1}

services:
  node:
    image: ${VATRA_IMAGE:-vatra}
    # The image is loaded from a verified file. A public registry may have an unrelated image with this name.
    pull_policy: never
    container_name: ${VATRA_NODE}
    command: node run --dir node --log-format json
    restart: unless-stopped
    # Published ports can hide the addresses of peers, and they bypass the host's firewall.
    network_mode: host
    volumes:
      - type: bind
        source: /var/lib/vatra/${VATRA_NODE}
        target: /var/lib/vatra/node
        bind: {create_host_path: false}
      # For the site file. A mounted directory, unlike a mounted file, follows a replacement of that file.
      - /etc/vatra:/etc/vatra:ro
      # The image has no CA certificates, which sinks, sources and single sign-on need.
      - /etc/ssl/certs/ca-certificates.crt:/etc/ssl/certs/ca-certificates.crt:ro
    read_only: true
    cap_drop: [ALL]
    security_opt: [no-new-privileges]
    # For 2 million indicators. See "Recommended sizes" in docs/operations/sizing.md.
    mem_limit: 3g
    # Podman would otherwise ask for limits that a restricted host refuses.
    ulimits: {core: 0, nofile: 16384, nproc: 16384}
    logging: {driver: json-file, options: {max-size: 50m}}
