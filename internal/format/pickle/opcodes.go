package pickle

// The opcodes, named as in Python's pickletools.
const (
	Mark           = '('
	Stop           = '.'
	Pop            = '0'
	PopMark        = '1'
	Dup            = '2'
	BinBytes       = 'B'
	ShortBinBytes  = 'C'
	Float          = 'F'
	BinFloat       = 'G'
	Int            = 'I'
	BinInt         = 'J'
	BinInt1        = 'K'
	Long           = 'L'
	BinInt2        = 'M'
	None           = 'N'
	PersID         = 'P'
	BinPersID      = 'Q'
	Reduce         = 'R'
	String         = 'S'
	BinString      = 'T'
	ShortBinString = 'U'
	Unicode        = 'V'
	BinUnicode     = 'X'
	Append         = 'a'
	Build          = 'b'
	Global         = 'c'
	Dict           = 'd'
	Appends        = 'e'
	Get            = 'g'
	BinGet         = 'h'
	Inst           = 'i'
	LongBinGet     = 'j'
	List           = 'l'
	Obj            = 'o'
	Put            = 'p'
	BinPut         = 'q'
	LongBinPut     = 'r'
	SetItem        = 's'
	Tuple          = 't'
	SetItems       = 'u'
	EmptyTuple     = ')'
	EmptyList      = ']'
	EmptyDict      = '}'

	// Protocol 2.
	Proto    = 0x80
	NewObj   = 0x81
	Ext1     = 0x82
	Ext2     = 0x83
	Ext4     = 0x84
	Tuple1   = 0x85
	Tuple2   = 0x86
	Tuple3   = 0x87
	NewTrue  = 0x88
	NewFalse = 0x89
	Long1    = 0x8a
	Long4    = 0x8b

	// Protocol 4.
	ShortBinUnicode = 0x8c
	BinUnicode8     = 0x8d
	BinBytes8       = 0x8e
	EmptySet        = 0x8f
	AddItems        = 0x90
	FrozenSet       = 0x91
	NewObjEx        = 0x92
	StackGlobal     = 0x93
	Memoize         = 0x94
	Frame           = 0x95

	// Protocol 5.
	ByteArray8     = 0x96
	NextBuffer     = 0x97
	ReadOnlyBuffer = 0x98
)

// format describes the argument of an opcode.
type format struct {
	kind formatKind
	size uint8
}

type formatKind uint8

const (
	_       formatKind = iota // not an opcode
	fixed                     // size bytes
	counted                   // a length of size bytes, then that many bytes
	lines                     // size lines, each ended by a newline
)

// formats is indexed by opcode. The argument of Frame is only its length: its content is
// instructions again.
var formats = [256]format{
	Mark: {fixed, 0}, Stop: {fixed, 0}, Pop: {fixed, 0}, PopMark: {fixed, 0}, Dup: {fixed, 0},
	None: {fixed, 0}, BinPersID: {fixed, 0}, Reduce: {fixed, 0}, Append: {fixed, 0},
	Build: {fixed, 0}, Dict: {fixed, 0}, Appends: {fixed, 0}, List: {fixed, 0}, Obj: {fixed, 0},
	SetItem: {fixed, 0}, Tuple: {fixed, 0}, SetItems: {fixed, 0}, EmptyTuple: {fixed, 0},
	EmptyList: {fixed, 0}, EmptyDict: {fixed, 0}, NewObj: {fixed, 0}, Tuple1: {fixed, 0},
	Tuple2: {fixed, 0}, Tuple3: {fixed, 0}, NewTrue: {fixed, 0}, NewFalse: {fixed, 0},
	EmptySet: {fixed, 0}, AddItems: {fixed, 0}, FrozenSet: {fixed, 0}, NewObjEx: {fixed, 0},
	StackGlobal: {fixed, 0}, Memoize: {fixed, 0}, NextBuffer: {fixed, 0},
	ReadOnlyBuffer: {fixed, 0},

	BinInt1: {fixed, 1}, BinGet: {fixed, 1}, BinPut: {fixed, 1}, Proto: {fixed, 1},
	Ext1: {fixed, 1},

	BinInt2: {fixed, 2}, Ext2: {fixed, 2},

	BinInt: {fixed, 4}, LongBinGet: {fixed, 4}, LongBinPut: {fixed, 4}, Ext4: {fixed, 4},

	BinFloat: {fixed, 8}, Frame: {fixed, 8},

	ShortBinBytes: {counted, 1}, ShortBinString: {counted, 1}, ShortBinUnicode: {counted, 1},
	Long1: {counted, 1},

	BinBytes: {counted, 4}, BinString: {counted, 4}, BinUnicode: {counted, 4},
	Long4: {counted, 4},

	BinUnicode8: {counted, 8}, BinBytes8: {counted, 8}, ByteArray8: {counted, 8},

	Float: {lines, 1}, Int: {lines, 1}, Long: {lines, 1}, PersID: {lines, 1}, String: {lines, 1},
	Unicode: {lines, 1}, Get: {lines, 1}, Put: {lines, 1},

	Global: {lines, 2}, Inst: {lines, 2},
}
