package pickleref

import "github.com/zeoraid/raidstorage/storage"

// Foreign returns the oids of the strong cross-database references in the last record that was scanned
// without an error. The result is valid until the next scan.
func (s *Scanner) Foreign() []storage.OID { return s.m.foreign }

// ForeignDatabase returns the name of the database in reference i of [Scanner.Foreign], which only the
// client can resolve. A long name is cut.
func (s *Scanner) ForeignDatabase(i int) string { return s.m.databases[i] }

// ForeignClass returns the class in reference i of [Scanner.Foreign], as [ClassName] does for a record. It
// returns "" if the reference has none. The record must not have changed.
func (s *Scanner) ForeignClass(i int) string {
	if s.m.classes[i] == 0 {
		return ""
	}
	n := s.m.nodes[s.m.classes[i]-1]
	return displayName(string(s.m.text(n.first)), string(s.m.text(n.second)))
}

const maxDatabaseName = 100

// appended returns list after items have been appended to it. Only a list of the form [text, tuple] can
// be a cross-database reference, so no other one is remembered. Protocol 0 appends its items one by one.
func (m *machine) appended(list value, items []value) value {
	if list.kind != kindList || len(items) == 0 {
		return list
	}
	var buf [2]value
	all := buf[:0]
	switch {
	case list.end == listOther || int(list.end)+len(items) > len(buf):
		return value{kind: kindList, end: listOther}
	case list.end == 1:
		all = append(all, m.nodes[list.start].first)
	}
	all = append(all, items...)
	if tag := m.text(buf[0]); len(tag) != 1 || tag[0] != 'm' && tag[0] != 'n' {
		return value{kind: kindList, end: listOther}
	}
	list = m.node(kindList, node{buf[0], buf[1]})
	list.end = uint32(len(all))
	return list
}

// listOther is the length of a list whose items are not remembered.
const listOther = 3

// noteForeign records the persistent id if it is ['m', (database, oid, class)] or ['n', (database, oid)].
func (m *machine) noteForeign(id value) {
	if id.end != 2 {
		return
	}
	if args := m.nodes[id.start].second; args.kind == kindTuple {
		if oid, problem := m.oid(m.nodes[args.start].second); problem == "" {
			name := m.text(m.nodes[args.start].first)
			if name = name[:min(len(name), maxDatabaseName)]; string(name) != m.database {
				m.database = string(name)
			}
			m.classes = append(m.classes[:len(m.foreign)], args.end)
			m.foreign, m.databases = append(m.foreign, oid), append(m.databases[:len(m.foreign)], m.database)
		}
	}
}
