// The model behind the mesh view. A peer here is another member, or another node of our own member.

import state, { connectionOf, isObserver, nameOf, otherMembers, ownMember } from './state.js';

/** The round-trip time used to position a peer whose real value is unknown. */
const DEFAULT_RTT_MS = 100;

const minimum = values => values.reduce((best, value) =>
  (value !== null && value !== undefined && (best === null || value < best) ? value : best), null);

/**
 * Converts a response from `/mesh` to `peers` and `remoteLinks` (the links between peers). Each peer has its fields
 * from `/status` and `{ id, label, name, rtt, distance, cost, transports, relays, lacks, isUp, isCut, isUnreachable,
 * isObserver }`.
 * A member's round-trip time and backlog are the minimum over its nodes.
 */
export function peersOf(mesh) {
  const self = state.status.node;
  const siblings = connectionOf(ownMember()).nodes.filter(node => node.node !== self)
    .map(node => ({ ...node, id: node.name, label: ownMember(), keys: [node.node], behind: { entries: 0 } }));
  const others = otherMembers().map(member => ({
    ...connectionOf(member), id: member, label: member, name: nameOf(member), isObserver: isObserver(member),
    keys: connectionOf(member).nodes.map(node => node.node),
  }));
  const peers = [...siblings, ...others];
  const peerOf = new Map(peers.flatMap(peer => peer.keys.map(nodeKey => [nodeKey, peer])));

  const links = mesh.links.map(link => ({ ...link, ends: [peerOf.get(link.from), peerOf.get(link.to)] }));
  const pair = (a, b) => [a.id, b.id].sort().join(' ');
  const remoteLinks = new Map(links.filter(({ ends: [a, b] }) => a && b && a !== b).map(link => [pair(...link.ends), link]));
  const linkOf = (a, b) => remoteLinks.get(pair(a, b));

  for (const peer of peers) {
    const up = state.status.links.filter(link => link.state === 'up' && peer.keys.includes(link.node));
    peer.isCut = state.status.cuts.some(({ members: cut }) => cut.includes(peer.id) || (!cut.length && others.includes(peer)));
    peer.isUp = up.length > 0;
    peer.isUnreachable = peer.reachability === 'unreachable';
    peer.rtt = minimum(up.map(link => link.rtt_ms));
    peer.transports = [...new Set(up.map(link => link.transport))].sort();
    peer.relays = [];
    peer.distance = peer.rtt ?? DEFAULT_RTT_MS;
    peer.cost = links.find(link => [link.from, link.to].includes(self) && link.ends.includes(peer))?.cost ?? null;
    peer.lacks = minimum(mesh.nodes.filter(node => peer.keys.includes(node.key)).map(node => node.lacks));
  }

  // Breadth-first search for the relays of each peer that has no direct link to this node.
  let reached = peers.filter(peer => peer.isUp);
  let rest = peers.filter(peer => !peer.isUp && !peer.isUnreachable);
  while (reached.length) {
    for (const peer of rest) {
      peer.relays = reached.filter(relay => linkOf(peer, relay));
      if (peer.relays.length) peer.distance = peer.relays[0].distance + (linkOf(peer, peer.relays[0]).rtt_ms
        ?? DEFAULT_RTT_MS);
    }
    reached = rest.filter(peer => peer.relays.length);
    rest = rest.filter(peer => !peer.relays.length);
  }
  return { peers, remoteLinks: [...remoteLinks.values()] };
}
