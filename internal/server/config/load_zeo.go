package config

import "fmt"

// LoadZEO reads from the file at path how a client reaches its server. Like [LoadAdmin], it ignores faults in other
// keys, and looks at no path that a key names.
func LoadZEO(path string) (ZEOAccess, error) {
	var v ZEOAccess
	l := newLoader(Options{})
	l.partial = true
	root, _, err := l.parseFile(path)
	if err != nil {
		return v, err
	}
	b := &builder{l: l}
	var certificates bool
	for _, n := range root.descendants("zeo") {
		s := b.section(n)
		for _, e := range s.all("address") {
			if !e.bad {
				v.Addresses = append(v.Addresses, e.value)
			}
		}
		v.SSL = s.only("ssl") != nil
		s.boolean(clientCertificatesKey, &certificates)
	}
	standbysServe := true
	for _, n := range root.descendants("cluster") {
		s := b.section(n)
		s.boolean("standbys-serve", &standbysServe)
		if certificates {
			readPlainPath(s, "secret-file", &v.SecretFile)
		}
	}
	v.LeaderOnly = !standbysServe
	if len(v.Addresses) == 0 {
		return v, fmt.Errorf("%s has no usable address in <zeo>", path)
	}
	return v, nil
}

// ZEOAccess is what a configuration file says about how a client reaches its server.
type ZEOAccess struct {
	Addresses  []string // as they are written
	SSL        bool     // the client needs a certificate from the operator
	SecretFile string   // if set, the client needs a certificate that is derived from it
	LeaderOnly bool     // this host of a cluster serves no clients while it is a standby
}
