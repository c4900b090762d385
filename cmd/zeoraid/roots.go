package main

// The container image has no CA certificates. These apply only if the system provides none.
import _ "golang.org/x/crypto/x509roots/fallback"
