// The part of a mirror's card that shows its latest handback into Apache Kafka.

import {h} from './dom.js';
import * as fmt from './format.js';
import {state} from './state.js';
import {badge, disclosure, notice, stateName, table} from './widgets.js';

export const isRunning = handback => Boolean(handback) && handback.phase !== 'FINISHED' && handback.phase !== 'ABORTED';

// outcome says which cluster accepts writes to the handback's topics.
function outcome(b) {
  if (b.released && (isRunning(b) || b.abandoned)) return 'Writes are paused until the topics are unlocked on the target.';
  if (b.released) return 'The topics were made writable on the target.';
  if (b.phase === 'DRAINING') return 'Writes are paused on both clusters.';
  return `The topics are writable on this cluster.${isRunning(b) ? '' : ' To see what the target holds, run kagami handback status.'}`;
}

export function handbackSection({name, handback: b}) {
  const key = `handback of ${name}`;
  const running = isRunning(b);
  const failed = running && b.states.FAILED;
  const partitions = Object.values(b.states).reduce((sum, n) => sum + n, 0);
  const tone = failed || b.problem || b.abandoned ? 'bad' : b.phase.startsWith('ABORT') ? 'warn' : 'info';
  const waiting = running && !failed && b.rows[0]?.detail && b.rows[0];
  return h('div.handback',
    h('div.padded',
      h('h3', 'Handback to ', h('code', b.target), ' ', badge({label: b.phase, tone})),
      h('p', outcome(b)),
      b.problem && notice('bad', b.problem),
      failed && notice('bad', `${fmt.count(failed, 'partition')} failed. The handback must be aborted.`),
      waiting && notice('warn', `${waiting.topic}-${waiting.partition}: ${waiting.detail}`),
      b.abandoned && notice('bad', 'The abort was forced, so Kagami did not clean up the target.'),
      h('div.legend', disclosure(key, 'Partitions'), Object.entries(b.states).map(([label, n]) => h('span', `${fmt.number(n)} `, stateName(label))))),
    running && b.total > 0 && h('div.progress',
      h('div', h('strong', `${Math.floor(100 * (1 - b.left / b.total))}% copied`), h('span', `${fmt.count(b.left, 'offset')} left`)),
      h('progress', {value: 1 - b.left / b.total, 'aria-label': 'Handback progress'})),
    state.expanded.has(key) && [
      table([
        ['Partition', p => [p.topic, h('span.muted', `-${p.partition}`)], 'name'],
        ['State', p => stateName(p.state)],
        ['Copied to', p => fmt.number(p.copied), 'num'],
        ['End offset', p => fmt.number(p.end), 'num'],
      ], b.rows, {note: p => p.detail}),
      partitions > b.rows.length && h('p.padded.muted', `${fmt.count(partitions - b.rows.length, 'more partition')}. To list all, run kagami handback status --json.`),
    ]);
}
