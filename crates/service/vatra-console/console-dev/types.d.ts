// Global types for the JSDoc comments in ../console/js. Everything that the node sends or accepts is derived from
// openapi.d.ts, which `make check` generates from ../openapi.json.

import type { components, paths } from './openapi.js';

type Json<T> = T extends { content: { [type: string]: infer Body } }
  ? Body
  : never;
type Success<Responses> = Responses[keyof Responses & (200 | 201)];

/** The API's paths without their common prefix. */
type Routes = {
  [Path in keyof paths as Path extends `/api/v1${infer Rest}`
    ? Rest
    : Path]: paths[Path];
};

type Operation<
  M extends Method,
  P extends keyof Routes,
> = Routes[P][Lowercase<M>];

/** `{ name: value }`, where the property is optional if `value` may be undefined. */
type Option<Name extends string, Value> = undefined extends Value
  ? { [_ in Name]?: Value }
  : { [_ in Name]: Value };

type Handlers<Target> = {
  [Type in keyof HTMLElementEventMap as `on${Type}`]?: (
    event: HTMLElementEventMap[Type] & { target: Target },
  ) => void;
};

declare global {
  // The HTTP API

  /** A schema of the OpenAPI document. */
  type Api<Name extends keyof components['schemas']> =
    components['schemas'][Name];

  type Method = 'GET' | 'POST' | 'PUT' | 'PATCH' | 'DELETE';

  /** The paths that support a method. */
  type PathOf<M extends Method> = {
    [P in keyof Routes]: Operation<M, P> extends undefined ? never : P;
  }[keyof Routes] &
    keyof Routes;

  type QueryOf<M extends Method, P extends keyof Routes> =
    Operation<M, P> extends { parameters: { query?: infer Query } }
      ? Query
      : never;

  type BodyOf<M extends Method, P extends keyof Routes> =
    Operation<M, P> extends { requestBody?: infer Body } ? Json<Body> : never;

  type DataOf<M extends Method, P extends keyof Routes> =
    Operation<M, P> extends { responses: infer Responses }
      ? Json<Success<Responses>>
      : never;

  /** The paths that return a paginated list. */
  type ListPath = {
    [P in PathOf<'GET'>]: DataOf<'GET', P> extends {
      items: unknown[];
      next: string | null;
    }
      ? P
      : never;
  }[PathOf<'GET'>];

  type ItemOf<P extends ListPath> =
    DataOf<'GET', P> extends { items: (infer Item)[] } ? Item : never;

  /** The arguments of an operation. `id` replaces the placeholder in the path. */
  type RequestOptions<M extends Method, P extends keyof Routes> = Option<
    'id',
    P extends `${string}{${string}` ? string : undefined
  > & {
    query?: QueryOf<M, P>;
    body?: BodyOf<M, P>;
    headers?: {
      'If-Match'?: string | null;
      'Idempotency-Key'?: string;
      Authorization?: string;
      'vatra-session'?: string;
    };
    timeoutMs?: number;
    isOutsideSession?: boolean;
  };

  /** The options as a rest parameter, so that they are required only if the path has a placeholder. */
  type RequestArguments<
    M extends Method,
    P extends keyof Routes,
  > = P extends `${string}{${string}`
    ? [options: RequestOptions<M, P>]
    : [options?: RequestOptions<M, P>];

  // Client-side state

  type Tlp = Api<'Tlp'>;
  type Contact = Api<'ContactView'>;
  type AttentionItem = Api<'AttentionItem'>;
  /** The fields that decide whether a record is restricted. */
  type Labelled = {
    tlp?: Tlp | null;
    audience?: string[] | null;
    sealed?: boolean;
    handling?: string[];
  };
  type Marks = Record<
    string,
    Pick<Api<'BoardAlert'>['members'][string], 'mark'>
  >;

  /** An alert from the board, the event stream or `/alerts/{id}`. */
  type ReceivedAlert = Api<'AlertView'> &
    Partial<Pick<Api<'BoardAlert'>, 'expired' | 'received_at' | 'same_item'>> &
    Pick<Api<'AlertDetail'>, 'conflict_writers'> & { members?: Marks };

  /** An alert whose omitted collections have been filled in. */
  type Alert = ReceivedAlert &
    Required<Pick<ReceivedAlert, 'responses' | 'conflicts' | 'members'>>;

  /** A member's entry in `/status`. */
  type Connection = Pick<
    Api<'MemberStatus'>,
    'reachability' | 'since' | 'unreachable_since' | 'reason' | 'nodes'
  > & {
    behind: Pick<Api<'MemberStatus'>['behind'], 'entries' | 'eta_seconds'>;
  };

  /** A batch of changes to the state. */
  interface Changes {
    /** The alerts that were created or changed, by ID. The value is null if the alert can no longer be read. */
    alerts: Map<string, Alert | null>;
    /** IDs of new alerts. */
    arrived: Set<string>;
    /** Present if the attention list changed. Contains the IDs of the alerts whose rows depend on the list. */
    attention?: Set<string>;
    /** The attention items that need an alarm. */
    addedItems: AttentionItem[];
    isFirstAttention?: boolean;
    /** Whether the inbox has drafts of a submitter that had none waiting. */
    hasNewDrafts?: boolean;
    /** Whether events may have been missed, so that views must fetch their data again. */
    isReloaded?: boolean;
    isClaims?: boolean;
    isStatus?: boolean;
    isReach?: boolean;
    isCharter?: boolean;
    isContacts?: boolean;
  }

  /** Another member, or another node of our own member, in the mesh view. */
  interface Peer extends Omit<Connection, 'nodes'> {
    id: string;
    label: string;
    name: string;
    nodes: Api<'NodeStatus'>[];
    /** The keys of the peer's nodes. */
    keys: string[];
    /** Round-trip time of the fastest direct link, in milliseconds. */
    rtt: number | null;
    cost: string | null;
    transports: Api<'LinkTransport'>[];
    relays: Peer[];
    /** Number of entries that the peer has not received. */
    missingEntries: number | null;
    isUp: boolean;
    isCut: boolean;
    /** Whether maintenance windows cover all of its nodes, or excuse its absence. */
    isInMaintenance: boolean;
    isUnreachable: boolean;
    isObserver: boolean;
  }

  type Duty = ReturnType<typeof import('../console/js/lib/state.js').onDuty>;

  /** The title and body of an alert in the language to display. */
  interface AlertText
    extends Pick<
      Api<'AlertView'>,
      'title' | 'event' | 'body' | 'instruction' | 'lang'
    > {
    isTranslated: boolean;
    /** Whether the text is in none of the user's languages. */
    isForeign: boolean;
    /** The translation that would be shown if it were current. */
    outdated?: Api<'Translation'> & { lang: string };
  }

  /** The node's brief with the identity of its alert, and its title in the language to display. */
  type AlertBrief = Omit<Api<'Brief'>, 'title'> &
    Pick<Alert, 'id' | 'code' | 'owner'> & { text: AlertText };

  type FilterName = keyof ReturnType<
    typeof import('../console/js/board/filters.js').filterOptions
  >;
  type BoardQuery = NonNullable<QueryOf<'GET', '/board'>>;
  type SearchQuery = { text: string; scope: BoardQuery };

  interface SearchResult {
    /** The matching alerts by ID. */
    alerts: Map<string, Alert>;
    /** The values that were looked up. */
    values: string[];
    lookup: Api<'LookupResult'> | null;
    /** Whether more alerts match than were fetched. */
    isPartial: boolean;
    isBehind: boolean;
  }

  // Forms

  type Filled<Field extends keyof Api<'AlertDraft'>> = {
    [F in Field]-?: NonNullable<Api<'AlertDraft'>[F]>;
  };
  type Choice<Field extends keyof Api<'AlertDraft'>> = {
    [F in Field]-?: NonNullable<Api<'AlertDraft'>[F]> | null;
  };

  /** The values of the publish form. A choice that has not been made is null. */
  type FormValues = Filled<
    'title' | 'kind' | 'sectors' | 'instruction' | 'body' | 'actions'
  > &
    Filled<
      | 'countries'
      | 'vulnerabilities'
      | 'related'
      | 'lang'
      | 'expires'
      | 'audience'
      | 'handling'
      | 'writers'
    > &
    Choice<'severity' | 'tlp' | 'urgency' | 'certainty' | 'exercise'> & {
      subdivisions: string[];
    };

  interface Attempted {
    /** The content of the last write that the node has not confirmed, and its idempotency key. */
    attempt?: { sent: string; key: string };
  }

  interface FormDraft<Values> extends Attempted {
    /** The name under which the draft is stored. */
    name: string;
    /** The values that the user started from. */
    base: Values;
    values: Values;
  }

  /** The rows of the contact dialog have an ID, which stays the same while the user edits them. */
  type PhoneRow = Api<'Phone'> & { id: string; comment: string };
  type EmailRow = Api<'Email'> & { id: string };

  type ContactValues = {
    name: string;
    party: Api<'Party'> | '';
    role: Api<'ContactRole'> | '';
    team: string;
    tz: string;
    languages: string[];
    tlp: Tlp;
    audience: string[];
    phones: PhoneRow[];
    emails: EmailRow[];
    shifts: Api<'Shift'>[];
  };

  /** The draft of the publish form. */
  interface Draft extends FormDraft<FormValues> {
    /** The alert that is being edited, if any. */
    id: string | undefined;
    /** The version that `base` was taken from, and what it has to read. */
    etag: string | null;
    essence: string | undefined;
    /** The names of the files that the user has chosen. */
    fileNames?: string[];
    /** Pasted text whose indicators have not been confirmed. */
    pasted: string;
    /** The confirmed indicators, which are added to those that the alert already has. */
    indicators: ConfirmedIndicator[];
    /** The label of the text from which each pasted value was taken, if it had one. */
    pastedLabels?: Record<string, Tlp>;
  }

  /** An indicator with the node's decisions, once they are known. */
  type ListedIndicator = Api<'Indicator'> & {
    listings?: Api<'ValueListing'>[];
  };

  type ConfirmedIndicator = Required<
    Pick<Api<'Indicator'>, 'type' | 'value' | 'to_ids'>
  >;

  /** A row in the preview of pasted text. */
  type ReviewRow = Api<'ExtractedIndicator'> & {
    /** The indicator of the alert that has this value. */
    replaced?: Partial<Api<'Indicator'>>;
    isKnown: boolean;
    /** Whether the text forbids blocking the value. */
    isBanned: boolean;
    isSelected: boolean;
    isContext: boolean;
  };

  /** The fields of `Values` whose type is `Value`. */
  type FieldOf<Values, Value> = {
    [F in keyof Values]: Values[F] extends Value ? F : never;
  }[keyof Values] &
    string;

  // Views and the DOM

  /** What a view is opened with. */
  interface Route {
    /** The record ID in the path, if it has one. */
    id: string | undefined;
    parameters: URLSearchParams;
    /** The search field in the header. */
    search: HTMLInputElement;
  }

  /** A file that is waiting to be attached, is being sent, or has failed. */
  interface Upload {
    alert: string;
    file: File;
    sentBytes: number;
    error: string | null;
  }

  interface View {
    title: string;
    tab: string;
    /** Keyboard shortcuts. */
    keys?: Record<string, () => void>;
    /** The search query to restore. */
    searchText?: string;
    search?(text: string): void;
    /** Moves the focus to the first result of the search, once there is one. */
    focusResult?(): void;
    update?(changes: Changes): void;
    /** Called every 30 s. */
    tick?(): void;
    focus?(): void;
    close?(): void;
  }

  /** The handlers of the buttons in an alert's header. */
  interface AlertActions {
    respond(): void;
    end(action: 'resolve' | 'cancel'): void;
    readdress(): void;
    translate(): void;
    keepActive(): void;
    assign(): void;
    unassign(): void;
    chooseLanguage(tag: string): void;
  }

  type Child = Node | string | number | false | null | undefined | Child[];
  type Props<Target> = Handlers<Target> & Record<string, unknown>;
  type MessageKey = keyof typeof import('../console/js/locales/en.js').MESSAGES;

  /** Chromium implements this option of the Notifications standard, but TypeScript's DOM library omits it. */
  interface NotificationOptions {
    renotify?: boolean;
  }
}
