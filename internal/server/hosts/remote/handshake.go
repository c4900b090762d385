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

	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/text/release"
	"github.com/zeoraid/raidstorage/storage"
)

// Every connection begins with a handshake in lines of text. The leader sends one request:
//
//	term 57 one main/a           host one, the leader of term 57, wants a session on main/a
//	term 57 one main/a exists    the same, and the backend must not be created
//	term 57 one main/a python2   the same, and an empty backend will hold a Python 2 database
//	term 57 one main/a placement=… the same, with what the record knows of its disks; see placement.go
//	term 57 one main/a use=ID    the leader wants an RPC connection to its session ID
//	term 57 one main/a peers     the leader provides the other copies; see peers.go
//
// A host rejects a request with an unknown word, whereas a leader ignores the unknown words of an offer.
//
// The host sends one of the first two lines every second, so that the leader notices a partition,
// and then one of the others:
//
//	wait                         the request is making progress
//	wait 0.4 TITLE               the same, with the fraction of a long task that is done
//	stuck                        there has been no progress since the last line
//	stuck peers                  the backend needs the other copies in order to open
//	ok ID Truncater ...          the session and its capabilities; the ZEO protocol follows
//	ok                           the RPC connection is accepted; see rpc.go
//	no 58                        term 58 has begun
//	failed TEXT                  the backend is unavailable

// maxLine bounds a line of the handshake, and maxReason an error text, in bytes.
const (
	maxLine   = 2 << 10
	maxReason = 1 << 10
)

// heartbeatInterval is how often a host sends a heartbeat while it works on a request.
const heartbeatInterval = time.Second

// request is the leader's first line.
type request struct {
	term      uint64
	host      string
	backend   string
	mustExist bool
	python2   bool
	peers     bool
	placement *placement.Request // nil if it is not sent
	sessionID string             // set for an RPC connection
}

func (req request) String() string {
	escape := func(name string) string { return (&url.URL{Path: name}).EscapedPath() }
	line := fmt.Sprintf("term %d %s %s", req.term, escape(req.host), escape(req.backend))
	if req.mustExist {
		line += " exists"
	}
	if req.python2 {
		line += " python2"
	}
	if req.peers {
		line += " " + peersWord
	}
	if req.sessionID != "" {
		line += " use=" + req.sessionID
	}
	if req.placement != nil {
		line = withPlacement(line, req.placement)
	}
	return line
}

// parseRequest is the inverse of request.String.
func parseRequest(line string) (req request, err error) {
	words := strings.Split(line, " ")
	if len(words) < 4 || words[0] != "term" {
		return req, errors.New("this is the cluster port, which is for replication between hosts; clients must connect to the ZEO address")
	}
	if req.term, err = strconv.ParseUint(words[1], 10, 64); err != nil || req.term == 0 {
		return req, fmt.Errorf("invalid term %q", words[1])
	}
	for i, name := range []*string{&req.host, &req.backend} {
		if *name, err = url.PathUnescape(words[2+i]); err != nil || *name == "" {
			return req, fmt.Errorf("invalid name %q", words[2+i])
		}
	}
	for _, word := range words[4:] {
		use, isUse := strings.CutPrefix(word, "use=")
		switch {
		case isUse:
			req.sessionID = use
		case word == "exists":
			req.mustExist = true
		case word == "python2":
			req.python2 = true
		case word == peersWord:
			req.peers = true
		case parsePlacement(word, &req.placement):
		default:
			return req, fmt.Errorf("unknown request option %q: the hosts have different versions", word)
		}
	}
	return req, nil
}

// readLine reads a line without buffering, because the bytes after it belong to another protocol.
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
	return "", &storage.InvalidError{Op: "cluster port", Reason: "line too long"}
}

// closeNow closes a connection without sending a TLS close_notify alert, which can block.
func closeNow(nc net.Conn) error {
	if t, ok := nc.(interface{ NetConn() net.Conn }); ok {
		nc = t.NetConn()
	}
	return nc.Close()
}

func writeLine(nc net.Conn, line string) error {
	if err := nc.SetWriteDeadline(time.Now().Add(ioTimeout)); err != nil {
		return err
	}
	_, err := io.WriteString(nc, line+"\n")
	return err
}

// The capabilities in an offer. These values are part of the released protocol, and must not follow
// a renaming of the interfaces.
const (
	capTruncate     = "Truncater"
	capFindGarbage  = "GarbageFinder"
	capFindKept     = "KeptFinder"
	capStagePack    = "StagedPacker"
	capEstimatePack = "PackEstimator"
	capRepair       = "Mender"
	capHoldsPython2 = "Python2Holder"
	capDiskUsage    = "RoomTeller"
	capReserve      = "Reserver"

	capPython2    = "python2"       // the backend holds a Python 2 database
	capPipelining = "FinishStarter" // see session_pipeline.go
	capDisk       = "disk"          // the host holds the data itself; it does not forward to a ZEO server
	capCertify    = "certify"       // see native.Certifier
	capReadLog    = "log"           // see log_host.go
	capMarkCut    = "cut"           // see Adoption.Cut

	// releaseWord names the host's release, so that a later leader can recognize it.
	releaseWord = "release="
)

// wireType is a Go type and its name on the wire.
type wireType struct {
	name string
	typ  reflect.Type
}

// rpcCapabilities lists the optional interfaces that the ZEO protocol cannot express.
func rpcCapabilities() []wireType {
	return []wireType{
		{capTruncate, reflect.TypeFor[storage.Truncater]()},
		{capFindGarbage, reflect.TypeFor[storage.GarbageFinder]()},
		{capFindKept, reflect.TypeFor[storage.KeptFinder]()},
		{capStagePack, reflect.TypeFor[storage.StagedPacker]()},
		{capEstimatePack, reflect.TypeFor[storage.PackEstimator]()},
		{capRepair, reflect.TypeFor[storage.Mender]()},
		{capHoldsPython2, reflect.TypeFor[storage.Python2Holder]()},
		{capDiskUsage, reflect.TypeFor[storage.RoomTeller]()},
		{capReserve, reflect.TypeFor[storage.Reserver]()},
		{capInventory, reflect.TypeFor[inventory.Taker]()},
	}
}

// offer returns the line that accepts a request for a session.
func (g *grant) offer() string {
	line := "ok " + g.id + " " + capReadLog + " " + releaseWord + release.Next
	for _, c := range rpcCapabilities() {
		if g.session.Supports(c.typ) {
			line += " " + c.name
		}
	}
	if g.session.Python2() {
		line += " " + capPython2
	}
	if g.session.pipelined {
		line += " " + capPipelining + " " + capAppend
	}
	backend := native.Of(g.session.storage)
	if backend.SavedDirs(0) != nil { // a leader redials after a truncation
		line += " " + capSavedBlobs
	}
	if backend.Certifier != nil {
		line += " " + capCertify
	}
	if g.session.pipelined && backend.Bytes != nil {
		line += " " + capBytes
	}
	if !g.session.remote {
		line += " " + capDisk + " " + capSums + " " + capFiles + " " + capDamagedBlobs + " " + capMarkCut
	}
	line = withBlobPlace(line, g.session.BlobPlace())
	if found := g.session.placement; !found.Equal(placement.State{}) {
		line = withPlacement(line, found)
	}
	return line
}

// offer describes a session that a host has granted.
type offer struct {
	sessionID    string
	capabilities []string
}

// parseOffer is the inverse of grant.offer, without the leading "ok".
func parseOffer(line string) *offer {
	words := strings.Fields(line)
	if len(words) == 0 {
		return &offer{}
	}
	return &offer{words[0], words[1:]}
}

func (o *offer) has(capability string) bool { return slices.Contains(o.capabilities, capability) }

// isTooOld reports whether the offer lacks a word that every supported release sends.
func (o *offer) isTooOld() bool {
	return !o.has(capReadLog) || o.has(capDisk) && !o.has(capDamagedBlobs)
}
