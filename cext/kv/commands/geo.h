/* Argument parsers and replies that geo.c shares with geo_search.c. The parsers return false after an error reply. */
#pragma once

#include "commands.h"
#include "geometry.h"

/* Parses the longitude in args[0] and the latitude in args[1]. */
bool geo_read_point(const fc_slice *args, geo_point *p, fc_resp_out *out);
/* Parses M, KM, FT or MI. */
bool geo_read_unit(fc_slice text, double *metres, fc_resp_out *out);
void geo_reply_point(geo_point p, fc_resp_out *out);
void geo_reply_distance(double distance, fc_resp_out *out);

command_run ks_cmd_georadius, ks_cmd_georadius_ro, ks_cmd_georadiusbymember, ks_cmd_georadiusbymember_ro,
    ks_cmd_geosearch, ks_cmd_geosearchstore;
