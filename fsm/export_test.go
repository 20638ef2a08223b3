package fsm

// CurrentWork returns the Work value that a result needs in order not to be dropped as stale.
func (p *Partition) CurrentWork() uint32 { return p.work }

// LastWriteNumber returns the sequence number of the latest request to the coordinator.
func (p *Partition) LastWriteNumber() int64 { return p.writeNumber }
