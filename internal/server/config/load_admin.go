package config

import "slices"

// LoadAdmin reads only the address, the token file and <ssl> of the <admin> section, for a client of the admin API.
// Unlike [Load], it ignores faults elsewhere in the file, and looks at no path that a key names. TokenFile
// is empty if its value cannot be determined.
//
// LoadAdmin returns an [*Error] unless the file has exactly one such section, with a usable address.
func LoadAdmin(path string, opts Options) (Admin, error) {
	l := newLoader(opts)
	l.partial = true
	root, _, err := l.parseFile(path)
	if err != nil {
		return Admin{}, err
	}
	found := root.descendants("admin") // an earlier section may not be closed
	if len(found) != 1 {
		l.faults.add(root.pos, "exactly one <admin> section is needed to find the server", "")
		return Admin{}, &Error{Faults: l.faults.sorted()}
	}
	s, v := (&builder{l: l}).section(found[0]), Admin{Address: new(Address)}
	s.require("address")
	pos, ok := read(s, "address", v.Address, parseAdminAddress)
	if ok && v.Address.Path == "" && v.Address.Port == 0 {
		s.fault(pos, "address: the port is chosen when the server starts")
		ok = false
	}
	if !ok || len(s.all("address")) > 1 {
		return Admin{}, &Error{Faults: l.faults.sorted()}
	}
	readPlainPath(s, "token-file", &v.TokenFile)
	if n := s.only("ssl"); n != nil {
		ssl := s.b.section(n)
		v.TLS = new(TLS)
		readPlainPath(ssl, "certificate", &v.TLS.Certificate)
		readPlainPath(ssl, "key", &v.TLS.Key)
		readPlainPath(ssl, "authenticate", &v.TLS.Authenticate)
	}
	return v, nil
}

// descendants returns the sections of a type at any depth.
func (n *node) descendants(typ string) (all []*node) {
	for _, sub := range n.subs {
		if sub.typ == typ {
			all = append(all, sub)
		}
		all = slices.Concat(all, sub.descendants(typ))
	}
	return all
}
