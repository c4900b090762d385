package config

// ClusterClientTLS returns the TLS configuration with which a leader connects.
var ClusterClientTLS = (*Cluster).clientTLS
