package config

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strings"
)

// clientTLS makes what crypto/tls needs to reach the servers. Unlike crypto/tls, and like
// Python's client, it takes a certificate that names its server as Common Name alone, as
// those have that were made by hand for ZEO.
func (z *ZEOClient) clientTLS() (*tls.Config, error) {
	files, err := z.TLS.load()
	if err != nil {
		return nil, err
	}
	c := files.chainClient()
	c.ServerName = z.TLS.ServerHostname
	if !z.TLS.CheckHostname {
		return c, nil
	}
	var ips []string // a connection to one does not tell its name below
	for _, a := range z.Servers {
		if net.ParseIP(a.Host) != nil {
			ips = append(ips, a.Host)
		}
	}
	if z.TLS.ServerHostname != "" {
		ips = []string{z.TLS.ServerHostname}
	}
	checkChain := c.VerifyConnection
	c.VerifyConnection = func(s tls.ConnectionState) error {
		if err := checkChain(s); err != nil {
			return err
		}
		names := []string{s.ServerName}
		if s.ServerName == "" {
			names = ips
		}
		return verifyName(s.PeerCertificates[0], names)
	}
	return c, nil
}

// verifyName checks that a certificate is for one of the names.
func verifyName(cert *x509.Certificate, names []string) error {
	for _, name := range names {
		if cert.VerifyHostname(name) == nil {
			return nil
		}
		common := &x509.Certificate{DNSNames: []string{cert.Subject.CommonName}}
		if len(cert.DNSNames) == 0 && net.ParseIP(name) == nil && common.VerifyHostname(name) == nil {
			return nil
		}
	}
	valid := cert.DNSNames
	if len(valid) == 0 {
		valid = []string{cert.Subject.CommonName}
	}
	for _, ip := range cert.IPAddresses {
		valid = append(valid, ip.String())
	}
	if len(names) == 0 {
		return errors.New("no host name to verify the server's certificate against; set server-hostname")
	}
	return fmt.Errorf("the server's certificate is for %s, not for %s; if the certificate is correct, add to <ssl>: server-hostname %s",
		quoteName(strings.Join(valid, ", ")), strings.Join(names, ", "), quoteName(valid[0]))
}
