import assert from 'node:assert/strict';
import { test } from 'node:test';
import { meshEdges, placeCross } from '../../console/js/mesh/graph.js';

/** Describes the edges that LT1 draws. A node is named by its member and a digit, and a link is `FROM TO RTT`. */
function edges(links, { unreachable = [], unlinked = [] } = {}) {
  const parsed = links.map(link => link.split(' '));
  const keys = new Set(parsed.flatMap(link => link.slice(0, 2)));
  const mesh = {
    nodes: [...keys].map(key => ({
      key,
      member: key.slice(0, -1),
      own: key === 'LT1',
    })),
    links: parsed.map(([from, to, rtt]) => ({ from, to, rtt_ms: Number(rtt) })),
  };

  return meshEdges(
    mesh,
    'LT',
    key => !unreachable.includes(key),
    key => !unlinked.includes(key),
  ).map(
    edge =>
      `${edge.from} ${edge.to} ${edge.state}${edge.isSlow ? ' slow' : ''}`,
  );
}

test('a member without a live link to us is reached through a relay', () => {
  assert.deepEqual(
    edges(['LT1 PL1 20', 'LT1 UA1 20', 'PL1 UA1 600'], { unlinked: ['UA1'] }),
    ['LT PL direct', 'LT UA lost', 'PL UA relayed slow'],
  );
});

test('links beyond a partition are only last known', () => {
  assert.deepEqual(
    edges(['LT1 PL1 20', 'PL1 UA1 20', 'EE1 UA1 20'], {
      unreachable: ['UA1', 'EE1'],
    }),
    ['LT PL direct', 'PL UA lost', 'EE UA last-known'],
  );
});

test('two members are shown with the best link between their nodes', () => {
  assert.deepEqual(
    edges(['LT1 LT2 1', 'LT1 UA1 20', 'LT2 UA1 700', 'LT2 UA2 30'], {
      unlinked: ['UA1'],
    }),
    ['LT UA direct'],
  );
});

test('a large mesh omits the links that do not concern us', () => {
  const others = [...'ABCDEFGHI'].map(letter => `${letter}1`);
  const links = [
    ...others.slice(1).map(key => `LT1 ${key} 20`),
    ...others.slice(1).map((key, index) => `${others[index]} ${key} 20`),
  ];

  const foreign = edges(links).filter(edge => !edge.includes('LT'));
  assert.deepEqual(foreign, ['A B relayed']);
});

test('the cross of a lost link is not where a healthy link crosses it', () => {
  const [top, bottom] = [
    { x: 0, y: -100 },
    { x: 0, y: 100 },
  ];
  const [left, right] = [
    { x: -100, y: 0 },
    { x: 100, y: 0 },
  ];

  assert.deepEqual(placeCross(left, right, []), { x: 0, y: 0 });
  assert.deepEqual(placeCross(left, right, [[top, bottom]]), { x: 20, y: 0 });
});
