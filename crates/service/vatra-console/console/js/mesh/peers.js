// The model behind the mesh view. A peer here is another member, or another node of our own member.

import state, {
  connectionOf,
  isObserver,
  nameOf,
  otherMembers,
  ownMember,
} from '../lib/state.js';

/** @param {(number | null)[]} values */
function minimum(values) {
  const known = values.filter(value => value !== null);
  return known.length ? Math.min(...known) : null;
}

/**
 * Converts a response from `/mesh` to a list of peers.
 * A member's round-trip time and backlog are the minimum over its nodes.
 * @param {Api<'MeshStatus'>} mesh
 */
export function peersOf(mesh) {
  const self = state.status.node;
  const siblings = connectionOf(ownMember())
    .nodes.filter(node => node.node !== self)
    .map(node => ({
      ...node,
      id: node.name,
      label: ownMember(),
      isObserver: false,
      keys: [node.node],
      nodes: [node],
      behind: { entries: 0 },
    }));

  const others = otherMembers().map(member => ({
    ...connectionOf(member),
    id: member,
    label: member,
    name: nameOf(member),
    isObserver: isObserver(member),
    keys: connectionOf(member).nodes.map(node => node.node),
  }));

  /** @type {Peer[]} */
  const peers = [...siblings, ...others].map(peer => {
    const up = state.status.links.filter(
      link => link.state === 'up' && peer.keys.includes(link.node),
    );
    const rtt = minimum(up.map(link => link.rtt_ms));
    const ownLink = mesh.links.find(
      ({ from, to }) =>
        (from === self && peer.keys.includes(to)) ||
        (to === self && peer.keys.includes(from)),
    );

    return {
      ...peer,
      isCut: state.status.cuts.some(
        ({ members, nodes }) =>
          members === 'all' ||
          members.includes(peer.label) ||
          nodes.some(({ node }) => peer.keys.includes(node)),
      ),
      isInMaintenance:
        'excused_until' in peer ||
        (peer.nodes.length > 0 &&
          peer.nodes.every(node => node.maintenance_until)),
      isUp: up.length > 0,
      isUnreachable: peer.reachability === 'unreachable',
      rtt,
      transports: [...new Set(up.flatMap(link => link.transport ?? []))].sort(),
      relays: [],
      cost: ownLink?.cost ?? null,
      missingEntries: minimum(
        mesh.nodes
          .filter(node => peer.keys.includes(node.key))
          .map(node => node.missing_entries),
      ),
    };
  });

  const peerOf = new Map(
    peers.flatMap(peer => peer.keys.map(nodeKey => [nodeKey, peer])),
  );

  /**
   * @param {Peer} a
   * @param {Peer} b
   */
  const pair = (a, b) => [a.id, b.id].sort().join(' ');
  /** @type {Set<string>} */
  const remoteLinks = new Set();
  for (const link of mesh.links) {
    const a = peerOf.get(link.from);
    const b = peerOf.get(link.to);
    if (a && b && a !== b) {
      remoteLinks.add(pair(a, b));
    }
  }

  /**
   * @param {Peer} a
   * @param {Peer} b
   */
  const areLinked = (a, b) => remoteLinks.has(pair(a, b));

  // Breadth-first search for the relays of each peer that has no direct link to this node.
  let reached = peers.filter(peer => peer.isUp);
  let rest = peers.filter(peer => !peer.isUp && !peer.isUnreachable);
  while (reached.length) {
    for (const peer of rest) {
      peer.relays = reached.filter(relay => areLinked(peer, relay));
    }

    reached = rest.filter(peer => peer.relays.length);
    rest = rest.filter(peer => !peer.relays.length);
  }

  return peers;
}
