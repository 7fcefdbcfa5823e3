# A lab of three members with two nodes each, for Docker and Podman. Do not use its keys in production.
#
#   docker load -i dist/vatra_*.image.tar
#   docker compose -f deploy/compose.yaml up -d
#   docker exec ua-1 vatra alert publish --dir ua-1 --kind outage --severity severe --sector energy --tlp green --title "Test"
#   docker exec pl-2 vatra alert list --dir pl-2
#
# To partition PL's second node, disconnect it, publish more alerts, then reconnect it. This also makes its API
# unreachable; `vatra link cut` does not.
#
#   docker network disconnect vatra-lab pl-2
#   docker network connect --ip 10.41.0.16 vatra-lab pl-2
#
# `docker compose -f deploy/compose.yaml down -v` removes the lab and its data.

x-common: &common
  image: vatra
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  # Enough for a trial, but not for years of feeds. See docs/operations/sizing.md.
  mem_limit: 256m
  # Podman would otherwise ask for limits that a restricted host refuses.
  ulimits: {core: 0, nofile: 16384, nproc: 16384}
  volumes: [lab:/var/lib/vatra]

x-node: &node
  <<: *common
  # Restarting also retries until the `lab` service has created the node directories.
  restart: on-failure

services:
  # Creates the lab on the first run. On later runs it reports that the lab exists and exits.
  lab:
    <<: *common
    container_name: vatra-lab
    command: lab new --members UA,LT,PL --nodes-per-site 2 --host 10.41.0.1{} --dir .
    network_mode: none

  ua-1:
    <<: *node
    container_name: ua-1
    command: node run --dir ua-1
    healthcheck: {test: [CMD, vatra, status, --live, --dir, ua-1]}
    ports: ["127.0.0.1:4101:4101"]
    networks: {mesh: {ipv4_address: 10.41.0.11}}

  ua-2:
    <<: *node
    container_name: ua-2
    command: node run --dir ua-2
    healthcheck: {test: [CMD, vatra, status, --live, --dir, ua-2]}
    ports: ["127.0.0.1:4103:4103"]
    networks: {mesh: {ipv4_address: 10.41.0.12}}

  lt-1:
    <<: *node
    container_name: lt-1
    command: node run --dir lt-1
    healthcheck: {test: [CMD, vatra, status, --live, --dir, lt-1]}
    ports: ["127.0.0.1:4105:4105"]
    networks: {mesh: {ipv4_address: 10.41.0.13}}

  lt-2:
    <<: *node
    container_name: lt-2
    command: node run --dir lt-2
    healthcheck: {test: [CMD, vatra, status, --live, --dir, lt-2]}
    ports: ["127.0.0.1:4107:4107"]
    networks: {mesh: {ipv4_address: 10.41.0.14}}

  pl-1:
    <<: *node
    container_name: pl-1
    command: node run --dir pl-1
    healthcheck: {test: [CMD, vatra, status, --live, --dir, pl-1]}
    ports: ["127.0.0.1:4109:4109"]
    networks: {mesh: {ipv4_address: 10.41.0.15}}

  pl-2:
    <<: *node
    container_name: pl-2
    command: node run --dir pl-2
    healthcheck: {test: [CMD, vatra, status, --live, --dir, pl-2]}
    ports: ["127.0.0.1:4111:4111"]
    networks: {mesh: {ipv4_address: 10.41.0.16}}

networks:
  mesh:
    name: vatra-lab
    ipam: {config: [{subnet: 10.41.0.0/24}]}

volumes:
  lab:
    name: vatra-lab
