package gatewayproto

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// A gateway speaks the ZEO protocol to the leader, with a few more methods. It registers for Prefix
// and the name of a storage, which only a server that commits by itself accepts. One connection is
// the feed, and the others join it:
//
//	gateway  gateway_settings() -> Settings                for a proxy, which has no configuration
//	gateway  gateway_follow(Follow) -> (Followed, missed)  makes this connection the feed
//	gateway  gateway_recent(tid) -> (base, packed, log)    the invalidation queue up to tid, or None
//	gateway  gateway_join(link)                            no invalidations; closed with the feed
//	gateway  gateway_sync(full)                            answered after every earlier invalidation
//	gateway  gateway_origin(Origin)                        describes the transaction or pack that follows
//	gateway  gateway_end(token, finish) -> kept            on the feed; ends a vote of Follow.Votes
//	leader   gateway_state(State)                          on the feed, whenever it has changed
//	leader   gateway_finish(token, tid, objects, bytes)    on the feed, before that invalidation
//	leader   gateway_clients(number, disconnect)           on the feed; requests a gateway_report
//	gateway  gateway_report(number, clients)               the gateway's clients; also a receipt for the feed
//
// Structures travel as JSON, so that they can gain fields. The names of methods and fields are part
// of the protocol between hosts of different versions.
const (
	Prefix = "\x00gateway:"

	MethodSettings = "gateway_settings"
	MethodFollow   = "gateway_follow"
	MethodRecent   = "gateway_recent"
	MethodJoin     = "gateway_join"
	MethodSync     = "gateway_sync"
	MethodOrigin   = "gateway_origin"
	MethodEnd      = "gateway_end"
	MethodState    = "gateway_state"
	MethodFinish   = "gateway_finish"
	MethodClients  = "gateway_clients"
	MethodReport   = "gateway_report"
)

// LastReport is the number of a report that no leader has requested. A gateway sends it when it has
// stopped and awaits no outcome any more.
const LastReport = 0

// Slots limits the transactions that a gateway forwards at a time. A token modulo Slots is the slot
// of its transaction, which the gateway reuses only when it knows the outcome. The leader therefore
// remembers one finish per slot.
const Slots = 128

// Follow requests the invalidations after a transaction. It ends the previous link of its session.
type Follow struct {
	Session  string      `json:"session"`  // from the last Followed, or empty
	Term     uint64      `json:"term"`     // the latest term that the gateway knows
	After    storage.TID `json:"after"`    // the last relayed tid, or storage.MaxTID at the start
	Replicas []string    `json:"replicas"` // the backends on the gateway's host
	// Votes lists the tokens of the votes that were answered and have not ended. The leader aborts the
	// session's others. Claims is always set, because a leader of the last release keeps no vote without it.
	Votes  []uint64 `json:"votes,omitempty"`
	Claims bool     `json:"claims,omitempty"`
}

// Followed is the reply to Follow.
type Followed struct {
	Server  string      `json:"server"` // identifies the run of the server
	Term    uint64      `json:"term"`
	Session string      `json:"session"` // unchanged if the server has known it throughout
	Link    string      `json:"link"`    // for MethodJoin
	Last    storage.TID `json:"last"`
	// Continuous reports that the reply lists every transaction after Follow.After.
	Continuous bool     `json:"continuous"`
	Finishes   []Finish `json:"finishes"` // the last of each slot of the session
	Settings   Settings `json:"settings"`
	// Of Follow.Votes, the leader still has those in Kept, and admits no new vote until those in
	// Reserved have ended. Both end with MethodEnd.
	Kept     []uint64 `json:"kept,omitempty"`
	Reserved []uint64 `json:"reserved,omitempty"`
	// Addresses is what the leader reports to its clients as its addresses.
	Addresses []string `json:"addresses,omitempty"`
}

// Finish is the outcome of a forwarded transaction that began to finish.
type Finish struct {
	Token uint64      `json:"token"`
	TID   storage.TID `json:"tid"` // 0 if the finish failed, so that the outcome is unknown
}

// State describes the leader's storage.
type State struct {
	// Replica is the index in Follow.Replicas of a backend that is in sync, or -1.
	Replica     int  `json:"replica"`
	Python2     bool `json:"python2"`
	KnowsPython bool `json:"knows_python"`
	// These fields are updated only by MethodFollow and a full MethodSync.
	Mirror  bool        `json:"mirror"`
	Horizon storage.TID `json:"horizon"` // the mirror's latest pack time
	Failed  bool        `json:"failed"`
	// Drained announces the end of the feed at a switchover that has lost no vote.
	Drained bool `json:"drained"`
	// Leave asks the gateway to close the link. Its outstanding votes have been aborted.
	Leave bool `json:"leave,omitempty"`
}

// Origin describes a forwarded transaction or pack.
type Origin struct {
	Token     uint64 `json:"token"`
	Client    string `json:"client"` // the label or address, for reports
	Python2   bool   `json:"python2,omitempty"`
	Exclusive bool   `json:"exclusive,omitempty"` // nothing may commit between its vote and finish
	Legacy    bool   `json:"legacy,omitempty"`    // the client cannot resolve conflicts
	Repeats   uint64 `json:"repeats,omitempty"`   // the token of the lost vote that it repeats
	Caller    Caller `json:"caller,omitzero"`     // only for an action that the leader audits
}

// Caller identifies a gateway's client in the audit trail.
type Caller struct {
	From        string `json:"from"`
	Certificate string `json:"certificate,omitempty"`
	User        string `json:"user,omitempty"`
}

// Encode returns a structure as an argument or a result.
func Encode(message any) zeowire.Value {
	text, _ := json.Marshal(message) // they all have a JSON form
	return zeowire.Bytes(text)
}

// Decode is the inverse of [Encode].
func Decode(v zeowire.Value, message any) error {
	text, _ := v.Bytes()
	if err := json.Unmarshal(text, message); err != nil {
		return fmt.Errorf("decode gateway message: %w", err)
	}
	return nil
}

// EncodeLog packs transactions: for each the tid, the number of oids and the oids, in 8 bytes each.
func EncodeLog(log []storage.Invalidation) zeowire.Value {
	var b []byte
	for _, inv := range log {
		b = binary.BigEndian.AppendUint64(b, uint64(inv.TID))
		b = binary.BigEndian.AppendUint64(b, uint64(len(inv.OIDs)))
		for _, oid := range inv.OIDs {
			b = binary.BigEndian.AppendUint64(b, uint64(oid))
		}
	}
	return zeowire.Bytes(b)
}

// DecodeLog is the inverse of [EncodeLog].
func DecodeLog(v zeowire.Value) (log []storage.Invalidation, err error) {
	b, ok := v.Bytes()
	for len(b) >= 16 {
		tid, n := binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])
		if n > uint64(len(b)-16)/8 {
			break
		}
		inv := storage.Invalidation{TID: storage.TID(tid), OIDs: make([]storage.OID, n)}
		b = b[16:]
		for i := range inv.OIDs {
			inv.OIDs[i], b = storage.OID(binary.BigEndian.Uint64(b)), b[8:]
		}
		log = append(log, inv)
	}
	if !ok || len(b) > 0 {
		return nil, errors.New("decode gateway message: malformed list of transactions")
	}
	return log, nil
}
