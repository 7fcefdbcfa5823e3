// The enum values that the console offers or sorts by, in display order. Their labels are in messages.js.

export const SEVERITIES = ['extreme', 'severe', 'moderate', 'minor', 'unknown'];
export const TLP_LEVELS = ['clear', 'green', 'amber', 'amber+strict', 'red'];
/** Returns the strictest of the given TLP labels, or undefined if there is none. */
export const strictestTlp = labels => TLP_LEVELS.findLast(level => labels.includes(level));
export const KINDS = ['incident', 'outage', 'threat', 'vulnerability', 'campaign', 'advisory', 'request'];
export const SECTORS = ['energy', 'transport', 'communications', 'digital-infrastructure', 'ict-services', 'health',
  'banking', 'financial-markets', 'water', 'government', 'state-registries', 'elections', 'civil-defence',
  'defence-civil', 'food', 'space', 'chemical', 'nuclear', 'manufacturing', 'research', 'media', 'postal'];
export const ASSESSMENTS = ['not-affected', 'investigating', 'affected', 'contained', 'recovered'];
export const URGENCIES = ['immediate', 'expected', 'future', 'past', 'unknown'];
export const CERTAINTIES = ['observed', 'likely', 'possible', 'unlikely', 'unknown'];
export const ACTIONS = ['acknowledge-by', 'report-sightings', 'patch', 'isolate', 'monitor'];
export const OUTLOOKS = ['improving', 'stable', 'worsening'];
export const ASSISTANCE = ['requested', 'offered', 'none'];
export const ROLES = ['subscriber', 'contributor', 'operator', 'admin'];
