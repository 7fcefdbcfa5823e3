// The enum values that the console offers or sorts by, in display order. Their labels are in locales/en.js.

/** @type {Api<'Severity'>[]} */
export const SEVERITIES = ['extreme', 'severe', 'moderate', 'minor', 'unknown'];
/** @type {Api<'Class'>[]} */
export const CLASSES = ['flash', 'priority', 'routine', 'bulk'];

export const STATUSES = [
  'active',
  'resolved',
  'superseded',
  'cancelled',
  'expired',
];

/** @type {Tlp[]} */
export const TLP_LEVELS = ['clear', 'green', 'amber', 'amber+strict', 'red'];

/**
 * Returns the strictest of the given TLP labels, or undefined if there is none.
 * @param {(Tlp | null | undefined)[]} labels
 */
export const strictestTlp = labels =>
  TLP_LEVELS.findLast(level => labels.includes(level));

/** @type {Api<'AlertKind'>[]} */
export const KINDS = [
  'incident',
  'outage',
  'threat',
  'vulnerability',
  'campaign',
  'advisory',
  'request',
];

/** @type {Api<'Sector'>[]} */
export const SECTORS = [
  'energy',
  'transport',
  'communications',
  'digital-infrastructure',
  'ict-services',
  'health',
  'banking',
  'financial-markets',
  'water',
  'government',
  'state-registries',
  'elections',
  'civil-defence',
  'defence-civil',
  'food',
  'space',
  'chemical',
  'nuclear',
  'manufacturing',
  'research',
  'media',
  'postal',
];

/** @type {Api<'Assessment'>[]} */
export const ASSESSMENTS = [
  'not-affected',
  'investigating',
  'affected',
  'contained',
  'recovered',
];

/** @type {Api<'Urgency'>[]} */
export const URGENCIES = ['immediate', 'expected', 'future', 'past', 'unknown'];

/** @type {Api<'Certainty'>[]} */
export const CERTAINTIES = [
  'observed',
  'likely',
  'possible',
  'unlikely',
  'unknown',
];

/** @type {Api<'Action'>[]} */
export const ACTIONS = [
  'report-sightings',
  'patch',
  'isolate',
  'monitor',
  'shelter',
  'evacuate',
  'prepare',
  'execute',
  'avoid',
  'assess',
  'none',
];

/** @type {Api<'Handling'>[]} */
export const HANDLING = [
  'pap:red',
  'pap:amber',
  'pap:green',
  'pap:clear',
  'no-automated-action',
  'no-public-reference',
  'chatham-house',
  'encrypt-at-rest',
];

/** @type {Api<'Outlook'>[]} */
export const OUTLOOKS = ['improving', 'stable', 'worsening'];
/** @type {Api<'Assistance'>[]} */
export const ASSISTANCE = ['requested', 'offered', 'none'];

/** @type {Api<'SightingKind'>[]} */
export const SIGHTING_KINDS = [
  'seen',
  'true-positive',
  'false-positive',
  'not-seen',
];

/** @type {Api<'ContactRole'>[]} */
export const CONTACT_ROLES = [
  'duty-officer',
  'crisis',
  'head',
  'liaison',
  'technical',
  'press',
  'exercise',
];

/** @type {Api<'PhoneUsage'>[]} */
export const PHONE_USAGES = [
  'voice',
  'emergency',
  'mobile',
  'satellite',
  'fax',
];

/** @type {Api<'ShiftDuty'>[]} */
export const SHIFT_DUTIES = ['primary', 'backup'];
export const ROLES = ['subscriber', 'contributor', 'operator', 'admin'];

/** The handling restrictions that keep a value off blocklists. */
export const NO_BLOCKING = ['no-automated-action', 'pap:amber', 'pap:red'];

/** @type {Api<'Party'>[]} */
export const PARTIES = ['person', 'team', 'organisation'];
