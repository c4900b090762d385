package storage

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"strconv"
	"time"
)

// OID identifies an object: 8 bytes, big-endian in files and on the wire. The
// root object of a database is 0.
type OID uint64

// TID identifies a transaction. The serial of an object revision is the TID of the
// transaction that wrote it. The zero TID precedes every transaction.
//
// A TID encodes a UTC time in the format of persistent.TimeStamp. The high 4 bytes count
// minutes since 1900, with 31 days in every month and 12 such months in a year. The low 4
// bytes hold the fraction of the minute in units of 60/2^32 s.
type TID uint64

// MaxTID is later than every transaction; LoadBefore(oid, MaxTID) loads the
// current revision, as ZODB's maxtid does.
const MaxTID TID = 1<<63 - 1

// The highest ids that may be assigned to a transaction or a new object. Ids must increase,
// so a single id at the end of its range, written for example by a faulty copy script, would
// exhaust them. These limits leave more ids than can ever be used.
const (
	// MaxGivenTID is in the year 5000, so tids that are ahead of the clock because of clock
	// skew remain valid.
	MaxGivenTID TID = (5000 - 1900) * 12 * 31 * 24 * 60 << 32
	MaxGivenOID OID = 1<<64 - 1<<56 - 1
)

// CheckGivenTID returns an [*InvalidError] unless tid may be assigned to a transaction or is
// 0, which lets the storage choose. Every implementation of [Storage.Begin] calls it.
func CheckGivenTID(tid TID) error {
	if tid <= MaxGivenTID {
		return nil
	}
	return &InvalidError{Op: "begin", Reason: fmt.Sprintf("tid %v is too far in the future to leave room for later tids; "+
		"if a file already ends with such a tid, \"zeoraid fs recover\" writes a usable copy", tid)}
}

// CheckStoredOID returns an [*InvalidError] if [Txn.Store] with this oid and serial would
// create an object with an oid above [MaxGivenOID]. Existing objects, which have a nonzero
// serial, and restored objects may have such oids, because storages ignore them when
// allocating new oids.
func CheckStoredOID(oid OID, serial TID) error {
	if oid <= MaxGivenOID || serial != 0 {
		return nil
	}
	return &InvalidError{Op: "store", Reason: fmt.Sprintf("oid %v is too large for a new object: no higher oids would remain", oid)}
}

// String returns the oid as 16 hex digits, as shown in all logs and by all tools.
func (o OID) String() string { return hex16(uint64(o)) }

// Bytes returns the big-endian encoding that is used in files and on the wire.
func (o OID) Bytes() [8]byte { return bigEndian(uint64(o)) }

// OIDFromBytes decodes a big-endian oid. It returns an [*InvalidError] if b is not 8 bytes
// long.
func OIDFromBytes(b []byte) (OID, error) {
	v, err := fromBigEndian("oid", b)
	return OID(v), err
}

// ParseOID parses the format of [OID.String], with or without leading zeros.
func ParseOID(s string) (OID, error) {
	v, err := parseHex("oid", s)
	return OID(v), err
}

// String returns the tid as 16 hex digits, as shown in all logs and by all tools.
func (t TID) String() string { return hex16(uint64(t)) }

// Bytes returns the big-endian encoding that is used in files and on the wire.
func (t TID) Bytes() [8]byte { return bigEndian(uint64(t)) }

// TIDFromBytes decodes a big-endian tid. It returns an [*InvalidError] if b is not 8 bytes
// long.
func TIDFromBytes(b []byte) (TID, error) {
	v, err := fromBigEndian("tid", b)
	return TID(v), err
}

// ParseTID parses the format of [TID.String], with or without leading zeros.
func ParseTID(s string) (TID, error) {
	v, err := parseHex("tid", s)
	return TID(v), err
}

const minute = uint64(time.Minute)

// TIDFromTime returns the tid for time t, rounded down to a multiple of 60/2^32 s (14 ns).
// It returns 0 for times before 1900, and [MaxTID] for times after about the year 5000.
//
// To start a feed at a time, use [FollowSince]. To choose the tid of a transaction, use [NextTID].
func TIDFromTime(t time.Time) TID {
	t = t.UTC()
	year := t.Year() - 1900
	if year < 0 {
		return 0
	}
	days := (uint64(year)*12+uint64(t.Month())-1)*31 + uint64(t.Day()) - 1
	minutes := days*24*60 + uint64(t.Hour()*60+t.Minute())
	if minutes >= 1<<31 {
		return MaxTID
	}
	nanos := uint64(t.Second())*uint64(time.Second) + uint64(t.Nanosecond())
	// nanos < 1 minute, so the quotient of the 96-bit numerator fits in 32 bits.
	fraction, _ := bits.Div64(nanos>>32, nanos<<32, minute)
	return TID(minutes<<32 | fraction)
}

// Time returns the moment that t encodes, in UTC, to the nearest nanosecond
// that converts back to the same tid.
func (t TID) Time() time.Time {
	const minutesPerYear = 12 * 31 * 24 * 60
	year, m := int(t>>32/minutesPerYear)+1900, int(t>>32%minutesPerYear)
	month, m := m/(31*24*60)+1, m%(31*24*60)
	day, m := m/(24*60)+1, m%(24*60)
	hi, lo := bits.Mul64(uint64(t&0xffffffff), minute)
	nanos := hi<<32 | lo>>32
	if lo&0xffffffff != 0 {
		nanos++ // round up, so that TIDFromTime, which rounds down, returns t
	}
	return time.Date(year, time.Month(month), day, m/60, m%60, int(nanos/1e9), int(nanos%1e9), time.UTC)
}

// NextTID returns a tid for a transaction that starts at now. Like ZODB's newTid, it returns
// a tid later than last even if the clock is behind.
func NextTID(now time.Time, last TID) TID {
	return max(TIDFromTime(now), last+1)
}

func hex16(v uint64) string { return fmt.Sprintf("%016x", v) }

func bigEndian(v uint64) (b [8]byte) {
	binary.BigEndian.PutUint64(b[:], v)
	return b
}

func fromBigEndian(what string, b []byte) (uint64, error) {
	if len(b) != 8 {
		return 0, &InvalidError{Op: "read " + what, Reason: fmt.Sprintf("%d bytes instead of 8", len(b))}
	}
	return binary.BigEndian.Uint64(b), nil
}

func parseHex(what, s string) (uint64, error) {
	v, err := strconv.ParseUint(s, 16, 64)
	if err != nil {
		return 0, &InvalidError{Op: "parse " + what, Reason: fmt.Sprintf("%q is not a 64-bit hex number", s)}
	}
	return v, nil
}
