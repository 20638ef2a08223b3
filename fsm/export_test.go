package fsm

// CurrentWork returns the work number that the next result must carry.
func (p *Partition) CurrentWork() uint32 { return p.work }

// LastWriteNumber returns the number of the most recent read or write.
func (p *Partition) LastWriteNumber() int64 { return p.writeNumber }
