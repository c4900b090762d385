// Package zodb reads the Python objects in a ZODB database as plain Go values. It needs neither
// Python nor the application's classes, and never imports or calls what a record names.
//
// Inside [storage.View], [Lookup] finds a value by its path, [Get] and [Load] read one object, and
// [OpenTree] a BTree that spans many. Object 0 is the root. [Decode] takes a record from elsewhere,
// such as [storage.Follow]. Records can come from Python 2 or 3, use pickle protocols 0 to 5, and be
// compressed by zc.zlibstorage.
//
// # Values
//
//	None                  nil
//	bool, float           bool, float64
//	int                   int64, or *big.Int if it does not fit
//	str, unicode          string
//	bytes                 Bytes
//	Python 2's str        Str
//	tuple, list, dict     Tuple, *List, *Dict
//	a class or function   Class
//	a persistent object   Ref
//	anything else         *Instance
//
// [Text] and [Time] convert the various forms of strings and times.
//
// Pointers preserve sharing, so a list, dict or instance can contain itself; see [Limits] before you
// walk a whole value. A string is not valid UTF-8 if Python's has a lone surrogate. The strings of an
// object may share one copy of its record: use [strings.Clone] to keep a short string of a large object.
package zodb
