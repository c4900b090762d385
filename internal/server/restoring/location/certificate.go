package location

import (
	"crypto/tls"

	"github.com/zeoraid/raidstorage/internal/access/hostkey"
)

// derivedTLS returns the settings of a ZEO client whose certificate is derived from a cluster's secret file.
func derivedTLS(secretFile string) (*tls.Config, error) {
	secrets, err := hostkey.Read(secretFile)
	if err != nil {
		return nil, err
	}
	own, err := secrets.Issue(hostkey.Client, "zeoraid")
	if err != nil {
		return nil, err
	}
	c, err := secrets.TLS(hostkey.Host)
	if err != nil {
		return nil, err
	}
	c.Certificates[0], err = tls.X509KeyPair(own, own)
	return c, err
}
