# Adapts compose.yaml to a swarm, where Plone would hang if it used the proxy of another node and that node
# were lost. Every node runs a proxy, and Plone reaches its own through a socket in a local volume.

services:
  zeo-proxy:
    entrypoint: [zeoraid, proxy, -cache-size, 64MB, /zeo-proxy/zeo.sock]
    volumes: ["zeo-proxy:/zeo-proxy"]
    deploy: {mode: global}

  plone:
    environment:
      ZEO_ADDRESS: /zeo-proxy/zeo.sock
    volumes: ["zeo-proxy:/zeo-proxy"]

volumes:
  zeo-proxy:
    # The proxy can write to it, whichever container starts first.
    driver_opts: {type: tmpfs, device: tmpfs, o: mode=1777}
