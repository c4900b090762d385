# Adds an encrypted backup in an S3 bucket to compose.yaml. docs/setups/containers.md has the commands.
#
# The hosts trust the certificate authorities in their machine's /etc/ssl/certs, or else the built-in ones. They
# cannot follow symbolic links that lead out of that directory. If it lacks the authority of your S3 server:
#
# 1. Put the authority's certificate into the file ca.pem. In a swarm, do that on every node.
# 2. Enable the two lines below that name this file.
# 3. Add --env SSL_CERT_FILE=/keys/ca.pem to the "docker run" that creates the archive.

x-backup: &backup
  environment:
    ZEORAID_BACKUP_URL: ${ZEORAID_BACKUP_URL:?set it in the file .env}
    ZEORAID_BACKUP_KEY_FILE: /run/secrets/backup-key
    AWS_SHARED_CREDENTIALS_FILE: /run/secrets/s3-credentials
    # Enable the two lines below for a private certificate authority that the machine's directory lacks.
    # SSL_CERT_FILE: /run/ca.pem
  volumes:
    # - ./ca.pem:/run/ca.pem:ro
    - /etc/ssl/certs:/etc/ssl/certs:ro
  secrets:
    - {source: backup-key, uid: "500", mode: 0400}
    - {source: s3-credentials, uid: "500", mode: 0400}

services:
  zeo-one: *backup
  zeo-two: *backup
  zeo-three: *backup

secrets:
  backup-key:
    file: ./backup.key
  s3-credentials:
    file: ./s3.credentials
