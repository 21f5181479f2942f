# Three replicas of the example that share their data. docs/guides/deploying.md explains this file.
#
#     echo "RINGKEEP_SECRET=$(ringkeep secret)" >.env
#     docker compose up --build --wait
services:
  app:
    build: .
    deploy:
      replicas: 3
    environment:
      # The name of a service stands for all its containers.
      RINGKEEP_SEEDS: app:7400
      RINGKEEP_SECRET: ${RINGKEEP_SECRET:?run ringkeep secret}
      RINGKEEP_EPHEMERAL: "true"
      # Outlives the containers. To outlive the machine, use a bucket: s3://your-bucket/app
      RINGKEEP_ARCHIVE: file:///archive
      RINGKEEP_TIMEOUTS_CLOSE_MS: "45000"
    # Passes once this container has its data and any one other container may stop.
    healthcheck:
      test: [CMD, python, -c, "import urllib.request as r; r.urlopen('http://127.0.0.1:8000/health')"]
      interval: 2s
      start_period: 1h
    stop_grace_period: 60s
    restart: unless-stopped
    # Each container gets a free port, which `docker compose ps` shows.
    ports:
      - 127.0.0.1::8000
    # Each container gets a volume of its own. Compose passes it on when it recreates the container.
    volumes:
      - /data
      - archive:/archive
volumes:
  archive:
