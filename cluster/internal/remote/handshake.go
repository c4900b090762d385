package remote

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
)

// What a leader and a host that lends it a member say to each other before they speak ZEO: one
// line, and then lines until the last one decides.
//
//	term 57 one main/a exists    the leader of term 57, on host one, wants this member, which must
//	                             exist; if it need not, the last word is missing
//	term 57 one main/a python2   the same, and if the member is empty its first transaction will be
//	                             of Python 2, which ZEO does not tell
//	term 57 one main/a use=NAME  it has the member, and makes calls beside ZEO
//	wait                         it takes longer, and goes on
//	stuck                        it takes longer, and there was no progress since the last line
//	ok NAME Truncater            here it is, and the next byte is ZEO's; the rest is in talk.go, and
//	                             in view_overlap.go
//	no 58                        there is a later term
//	failed TEXT                  the member cannot be had
//
// One of the two middle ones comes each second, so a host that is cut off is noticed.

// maxLine bounds a line, maxReason a text in it.
const (
	maxLine   = 2 << 10
	maxReason = 1 << 10
)

// heartbeatInterval is how often a host says that it is still there.
const heartbeatInterval = time.Second

// request is what a leader says first.
type request struct {
	term      uint64
	host      string
	backend   string
	mustExist bool
	python2   bool
	sessionID string // what the host has called the use of the member for which calls are to be made
}

func (w request) String() string {
	escape := func(name string) string { return (&url.URL{Path: name}).EscapedPath() }
	line := fmt.Sprintf("term %d %s %s", w.term, escape(w.host), escape(w.backend))
	if w.mustExist {
		line += " exists"
	}
	if w.python2 {
		line += " python2"
	}
	if w.sessionID != "" {
		line += " use=" + w.sessionID
	}
	return line
}

// parseRequest is the inverse of wish.String.
func parseRequest(line string) (w request, err error) {
	words := strings.Split(line, " ")
	if len(words) < 4 || words[0] != "term" {
		return w, errors.New("this is the cluster port, which is for replication between hosts; clients must connect to the ZEO address")
	}
	if w.term, err = strconv.ParseUint(words[1], 10, 64); err != nil || w.term == 0 {
		return w, fmt.Errorf("invalid term %q", words[1])
	}
	for i, name := range []*string{&w.host, &w.backend} {
		if *name, err = url.PathUnescape(words[2+i]); err != nil || *name == "" {
			return w, fmt.Errorf("invalid name %q", words[2+i])
		}
	}
	for _, word := range words[4:] {
		use, isUse := strings.CutPrefix(word, "use=")
		switch {
		case isUse:
			w.sessionID = use
		case word == "exists":
			w.mustExist = true
		case word == "python2":
			w.python2 = true
		default:
			return w, fmt.Errorf("unknown request option %q: the hosts have different versions", word)
		}
	}
	return w, nil
}

// readLine reads a line, and not a byte more: what follows it is for somebody else.
func readLine(r io.Reader) (string, error) {
	var line []byte
	for one := make([]byte, 1); len(line) < maxLine; {
		if _, err := io.ReadFull(r, one); err != nil {
			return "", err
		}
		if one[0] == '\n' {
			return string(bytes.TrimSuffix(line, []byte("\r"))), nil
		}
		line = append(line, one[0])
	}
	return "", &raidstorage.InvalidError{Op: "cluster port", Reason: "line too long"}
}

// closeNow closes a connection without the farewell of TLS, which may wait.
func closeNow(nc net.Conn) error {
	if t, ok := nc.(interface{ NetConn() net.Conn }); ok {
		nc = t.NetConn()
	}
	return nc.Close()
}

// writeLine writes a line.
func writeLine(nc net.Conn, line string) error {
	if err := nc.SetWriteDeadline(time.Now().Add(ioTimeout)); err != nil {
		return err
	}
	_, err := io.WriteString(nc, line+"\n")
	return err
}

// besideZEO are the optional interfaces of a member for which ZEO's protocol has no words.
func besideZEO() []reflect.Type {
	return []reflect.Type{
		reflect.TypeFor[raidstorage.Truncater](),
		reflect.TypeFor[raidstorage.GarbageFinder](), reflect.TypeFor[raidstorage.KeptFinder](),
		reflect.TypeFor[raidstorage.StagedPacker](), reflect.TypeFor[raidstorage.PackEstimator](),
		reflect.TypeFor[raidstorage.Mender](), reflect.TypeFor[raidstorage.Python2Holder](),
		reflect.TypeFor[raidstorage.RoomTeller](),
	}
}

// offer says that a member is lent: how this use is called, and what can be asked beside ZEO.
func (m *grant) offer() string {
	line := "ok " + m.id
	for _, c := range besideZEO() {
		if m.session.Supports(c) {
			line += " " + c.Name()
		}
	}
	if m.session.Python2() {
		line += " " + capPython2
	}
	if m.session.pipelined {
		line += " " + capPipelining
	}
	return line
}

// offer is what another host has said when it lent the member.
type offer struct {
	sessionID    string   // for further connections; empty: the host takes none
	capabilities []string // what can be asked on them
}

// parseOffer is the inverse of served.offer, without its first word.
func parseOffer(line string) *offer {
	words := strings.Fields(line)
	if len(words) == 0 {
		return &offer{}
	}
	return &offer{words[0], words[1:]}
}

func (u *offer) has(capability string) bool { return slices.Contains(u.capabilities, capability) }
