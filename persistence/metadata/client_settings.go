package metadata

import "kagami/messages"

// ClientSettings returns all quotas and group configs of an image.
func ClientSettings(image *Image) map[messages.Setting]messages.SettingValue {
	all := map[messages.Setting]messages.SettingValue{}
	for _, quota := range image.Quotas() {
		for key, limit := range quota.Limits {
			all[messages.QuotaSetting(quota.Entity, key)] = messages.SettingValue{Limit: limit}
		}
	}
	for group, configs := range image.GroupConfigs() {
		for key, value := range configs {
			all[messages.GroupSetting(group, key)] = messages.SettingValue{Text: value}
		}
	}
	return all
}
