// What a user of a generated TypeScript client writes. `make check` compiles it, so it must need no cast.

import type { components, operations } from './openapi.js';

type Schemas = components['schemas'];
type Published = operations['createAlert']['responses'][
  | 200
  | 201]['content']['application/json'];

export const draft: Schemas['AlertDraft'] = {
  kind: 'outage',
  title: 'Substation tripped',
  severity: 'severe',
  sectors: ['energy'],
  tlp: 'green',
};

export const idOf = (result: Published): string => result.id;

export function describe(event: Schemas['Event']): string {
  switch (event.type) {
    case 'vatra.alert.created':
      return 'shown' in event.data ? event.data.id : event.data.title;
    case 'vatra.contact.updated':
      return 'shown' in event.data ? event.data.id : event.data.name;
    case 'vatra.checkpoint':
      return event.data.caught_up ? 'current' : 'behind';
    case 'vatra.reset':
      return event.data.reason;
    default:
      return event.type;
  }
}
