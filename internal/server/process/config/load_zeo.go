package config

import (
	"fmt"

	"github.com/zeoraid/raidstorage/internal/base/opening"
)

// LoadZEO reads from the file at path how a client reaches its server. Like [LoadAdmin], it ignores faults in other
// keys, and looks at no path that a key names.
func (privateAPI) LoadZEO(path string) (opening.ZEOAccess, error) {
	var v opening.ZEOAccess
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
