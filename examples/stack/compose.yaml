# Plone on a cluster of two hosts and a witness, for Docker Compose and Docker Swarm.
# docs/setups/containers.md has the commands, and says what has been tested.

x-cluster: &cluster
  ZEORAID_HOSTS: zeo-one,zeo-two
  ZEORAID_WITNESSES: zeo-three
  ZEORAID_SECRET_FILE: /run/secrets/zeoraid-secret
  ZEORAID_TOKEN_FILE: /run/secrets/zeoraid-token

x-host: &host
  image: ${ZEORAID_IMAGE:-zeoraid}
  restart: unless-stopped
  stop_grace_period: 3m
  read_only: true
  cap_drop: [ALL]
  secrets:
    - {source: zeoraid-secret, uid: "500", mode: 0400}
    - {source: zeoraid-token, uid: "500", mode: 0400}
  # Swarm publishes the name of a host only after its first successful check.
  healthcheck:
    test: [CMD, start, -healthy]
    interval: 3s
    timeout: 10s
    retries: 10
    start_period: 24h
  # For scripts and other short-lived clients, the hosts with a backend share the name zeo.
  networks:
    database:
      aliases: [zeo]

# Volumes are local, so Swarm must keep each host on its node. With dnsrr, connections do not pass
# Swarm's load balancer, which drops idle ones.
services:
  zeo-one:
    <<: *host
    environment: {<<: *cluster, HOST: zeo-one}
    volumes: ["zeo-one:/data"]
    deploy:
      endpoint_mode: dnsrr
      placement: {constraints: [node.labels.zeoraid == one]}

  zeo-two:
    <<: *host
    environment: {<<: *cluster, HOST: zeo-two}
    volumes: ["zeo-two:/data"]
    deploy:
      endpoint_mode: dnsrr
      placement: {constraints: [node.labels.zeoraid == two]}

  zeo-three:
    <<: *host
    environment: {<<: *cluster, HOST: zeo-three}
    volumes: ["zeo-three:/data"]
    networks: [database]
    deploy:
      endpoint_mode: dnsrr
      placement: {constraints: [node.labels.zeoraid == three]}

  # ZEO's client would wait about 15 minutes for a host that has vanished. The proxy moves on within seconds.
  zeo-proxy:
    image: ${ZEORAID_IMAGE:-zeoraid}
    entrypoint: [zeoraid, proxy, -cache-size, 64MB, "[::]:8100"]
    command: ["zeo-one:8100", "zeo-two:8100"]
    restart: unless-stopped
    stop_grace_period: 30s
    read_only: true
    cap_drop: [ALL]
    healthcheck: {disable: true} # that of the image needs a server
    networks: [database]
    deploy: {endpoint_mode: dnsrr}

  plone:
    image: plone/plone-backend:6.1
    restart: unless-stopped
    environment:
      ZEO_ADDRESS: zeo-proxy:8100
    # Plone's first password is public. After you have changed it, remove "127.0.0.1:" to publish the site.
    # Swarm ignores that address, and always publishes the port on all interfaces.
    ports: ["127.0.0.1:8080:8080"]
    networks: [default, database]

networks:
  # Every container in this network can read and change the database. It is not internal, because
  # the hosts must reach the bucket of a backup. They publish no port.
  database:

volumes:
  zeo-one:
  zeo-two:
  zeo-three:

secrets:
  zeoraid-secret:
    file: ./zeoraid.secret
  zeoraid-token:
    file: ./zeoraid.token
