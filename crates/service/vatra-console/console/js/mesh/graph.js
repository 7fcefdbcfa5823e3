// The members and links that the picture of the mesh shows. A member stands for all its nodes.

/** Round-trip time from which a link counts as slow. Only satellites and congested links take this long. */
const SLOW_MS = 300;
/** Maximum number of members for which every link is drawn. Beyond it, they would cover each other. */
export const DETAILED_MEMBERS_MAX = 8;

/**
 * @typedef {object} MeshEdge
 * @property {string} from
 * @property {string} to
 * @property {'direct' | 'relayed' | 'lost' | 'last-known'} state
 * @property {boolean} isSlow
 * @property {number} rtt
 */

/**
 * Returns one edge for each pair of members, from the best link between their nodes.
 * @param {Api<'MeshStatus'>} mesh
 * @param {(key: string) => boolean} isReachable Whether this node reaches the node `key`, or is it.
 * @param {(key: string) => boolean} isLinked Whether this node has a live link to it.
 */
function edgesOf(mesh, isReachable, isLinked) {
  const nodes = new Map(mesh.nodes.map(node => [node.key, node]));

  /** @type {Map<string, MeshEdge>} */
  const edges = new Map();
  for (const link of mesh.links) {
    const one = nodes.get(link.from);
    const other = nodes.get(link.to);
    if (!one || !other || one.member === other.member) continue;

    // An unreachable node cannot withdraw its report of a link.
    const reached = [one, other].filter(node => isReachable(node.key)).length;
    const isDown =
      (one.own && !isLinked(other.key)) || (other.own && !isLinked(one.key));

    /** @type {MeshEdge['state']} */
    let state = reached === 2 && !isDown ? 'direct' : 'lost';
    if (reached === 0) state = 'last-known';

    const [from, to] = [one.member, other.member].sort();
    const isSlow = link.cost === 'metered' || link.rtt_ms >= SLOW_MS;
    const edge = { from, to, state, isSlow, rtt: link.rtt_ms };
    const known = edges.get(`${from} ${to}`);
    if (!known || compare(edge, known) < 0) edges.set(`${from} ${to}`, edge);
  }

  return [...edges.values()];
}

/**
 * Orders links from the best to the worst.
 * @param {MeshEdge} a
 * @param {MeshEdge} b
 */
function compare(a, b) {
  const states = ['direct', 'lost', 'last-known'];
  return (
    states.indexOf(a.state) - states.indexOf(b.state) ||
    Number(a.isSlow) - Number(b.isSlow) ||
    a.rtt - b.rtt
  );
}

/**
 * Marks the last link of a shortest path to each member that has no link to `own`.
 * @param {MeshEdge[]} edges
 * @param {string} own
 */
function markRelays(edges, own) {
  const live = edges.filter(edge => edge.state === 'direct').sort(compare);

  // A set is iterated in the order of insertion, so this is a breadth-first search.
  const reached = new Set([own]);
  for (const member of reached) {
    for (const edge of live) {
      const other = edge.from === member ? edge.to : edge.from;
      if (![edge.from, edge.to].includes(member) || reached.has(other))
        continue;

      reached.add(other);
      if (member !== own) edge.state = 'relayed';
    }
  }
}

/**
 * Returns the edges to draw. In a large mesh, those are our own and those that relay for us.
 * @param {Api<'MeshStatus'>} mesh
 * @param {string} own
 * @param {(key: string) => boolean} isReachable
 * @param {(key: string) => boolean} isLinked
 */
export function meshEdges(mesh, own, isReachable, isLinked) {
  const edges = edgesOf(mesh, isReachable, isLinked);
  markRelays(edges, own);

  const members = new Set(mesh.nodes.map(node => node.member));
  if (members.size <= DETAILED_MEMBERS_MAX) return edges;

  return edges.filter(
    edge => edge.state === 'relayed' || [edge.from, edge.to].includes(own),
  );
}

/** @typedef {{ x: number, y: number }} Point */

/** The places along a lost link at which its cross may be, best first, and the distance that it keeps from other lines. */
const CROSS_SHARES = [0.5, 0.6, 0.4, 0.7, 0.3];
const CROSS_CLEARANCE = 10;

/**
 * Returns the point at the share `share` of the way from `from` to `to`.
 * @param {Point} from
 * @param {Point} to
 * @param {number} share
 */
const between = (from, to, share) => ({
  x: from.x + (to.x - from.x) * share,
  y: from.y + (to.y - from.y) * share,
});

/**
 * Returns where to draw the cross of a lost link: as near its middle as is clear of the `others`, which it would seem to mark.
 * @param {Point} from
 * @param {Point} to
 * @param {[Point, Point][]} others
 */
export function placeCross(from, to, others) {
  /** @param {Point} point */
  const isClear = ({ x, y }) =>
    others.every(([a, b]) => {
      const area = (b.x - a.x) * (a.y - y) - (a.x - x) * (b.y - a.y);
      return (
        Math.abs(area) / Math.hypot(b.x - a.x, b.y - a.y) > CROSS_CLEARANCE
      );
    });

  const candidates = CROSS_SHARES.map(share => between(from, to, share));
  return candidates.find(isClear) ?? candidates[0];
}
