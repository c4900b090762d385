package opening

// ZEOAccess is what a configuration file says about how a client reaches its server.
type ZEOAccess struct {
	Addresses  []string // as they are written
	SSL        bool     // the client needs a certificate from the operator
	SecretFile string   // if set, the client needs a certificate that is derived from it
	LeaderOnly bool     // this host of a cluster serves no clients while it is a standby
}
