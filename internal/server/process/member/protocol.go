package member

import (
	"net"
	"slices"
	"strconv"
)

// Offsets from the cluster port.
const peerPort, clientPort = 1, 2

// Routes on the client port, apart from etcd's.
const (
	probePath = "/zeoraid/member" // GET: an answer
	joinPath  = "/zeoraid/join"   // POST an application: an admission
)

// host is a name and the address of its cluster port.
type host struct {
	Name    string `json:"name"`
	Address string `json:"address"`
}

// store identifies an etcd cluster. The zero value is no store.
type store struct {
	ID string `json:"id,omitempty"`
	// Generation is 0 for the first store of a cluster. Each use of -refound raises it.
	Generation int `json:"generation,omitempty"`
}

// answer is the state of a member process.
type answer struct {
	Name    string            `json:"name"`
	Process string            `json:"process"` // random for each process
	Hosts   map[string]string `json:"hosts"`   // the addresses in its server's configuration, by name
	// Store is the store that the host belongs to, even if it has no usable data.
	Store store `json:"store"`
	// Member is the id of the etcd member whose data the host has, or 0.
	Member uint64 `json:"member,omitempty"`
	// Members lists the members of the store. It is empty unless this one votes and has a quorum.
	Members []uint64 `json:"members,omitempty"`
	// Closed is set in a refounded store until a host has led in it.
	Closed bool `json:"closed,omitempty"`
	// Refound is set while -refound has not been decided.
	Refound bool `json:"refound,omitempty"`
	// Claims is set while the host is about to found a store.
	Claims bool `json:"claims,omitempty"`
	// Adopting is set until the host has moved the records of its former single server into the store.
	Adopting bool `json:"adopting,omitempty"`
	// Running is set while etcd runs, and Unreachable then lists the peer ports that it cannot connect to.
	Running     bool     `json:"running,omitempty"`
	Unreachable []string `json:"unreachable,omitempty"`
	// Sees holds the processes that have answered the last probes, by address.
	Sees map[string]string `json:"sees,omitempty"`
	progress
	// Reverted is set from the discovery that the member has lost its history until it is replaced.
	Reverted bool `json:"reverted,omitempty"`
	// Checksum identifies the member's data while etcd's corruption alarm keeps it from changing.
	Checksum string `json:"checksum,omitempty"`
}

func (a answer) hasQuorum() bool { return len(a.Members) > 0 }

func (a answer) lists(member uint64) bool { return slices.Contains(a.Members, member) }

// application asks a member of Store to admit a host.
type application struct {
	host
	Store store `json:"store"`
}

// admission is the reply to a host that has been added as a learner.
type admission struct {
	Peers map[string]string `json:"peers"` // the peer URLs of all members, by name
}

// offsetPort returns address with a higher port. The configuration has validated address.
func offsetPort(address string, offset int) string {
	name, text, _ := net.SplitHostPort(address)
	port, _ := strconv.Atoi(text)
	return net.JoinHostPort(name, strconv.Itoa(port+offset))
}

func urlOf(address string, offset int) string { return "https://" + offsetPort(address, offset) }
